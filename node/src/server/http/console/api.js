// Calls the management API. A token stays in this tab until it is closed, and a user's password only until a reload.

const TOKEN_KEY = "roost-token";
const IS_ACCOUNT_PAGE = document.documentElement.classList.contains("account");
const REFUSED = IS_ACCOUNT_PAGE ? "The name or the password is wrong. An app password does not work here." : "This token is not valid.";

/** The value of the Authorization field, or null before the sign-in. */
let credentials = IS_ACCOUNT_PAGE ? null : sessionStorage.getItem(TOKEN_KEY);

/** @type {(value: string | null) => void} */
function setCredentials(value) {
  // A browser cannot send any other character.
  if (value !== null && /[^ -~]/.test(value)) throw new Error(REFUSED);

  credentials = value;
  if (value === null) sessionStorage.removeItem(TOKEN_KEY);
  else if (!IS_ACCOUNT_PAGE) sessionStorage.setItem(TOKEN_KEY, value);
}

class ApiError extends Error {
  /** @param {string} message @param {number} status */
  constructor(message, status) {
    super(message);
    this.status = status;
  }
}

/** Encodes each inserted value as one part of the path.
 * @type {(texts: TemplateStringsArray, ...values: (string | number)[]) => string} */
const path = (texts, ...values) => String.raw({ raw: texts }, ...values.map(encodeURIComponent));

/** Empty parameters are left out.
 * @type {(method: string, route: string, parameters?: Record<string, string | boolean>, signal?: AbortSignal) => Promise<any>} */
async function call(method, route, parameters = {}, signal = undefined) {
  // The browser would resolve such a part, and so call another route.
  if (route.split("/").some((step) => step === "." || step === "..")) throw new Error("This page cannot handle that name.");

  const given = Object.entries(parameters).filter(([, value]) => value !== "");
  const query = method === "GET" ? `?${new URLSearchParams(given.map(([name, value]) => [name, String(value)]))}` : "";
  /** @type {RequestInit} */
  const request = {
    method,
    signal,
    // Otherwise the browser would ask for the password itself, and remember it.
    credentials: IS_ACCOUNT_PAGE ? "omit" : "same-origin",
    headers: { Authorization: credentials ?? "" },
    body: method === "GET" ? null : JSON.stringify(Object.fromEntries(given)),
  };
  const reply = await fetch(new URL(`api/v1${route}${query}`, location.origin + location.pathname), request).catch(() => {
    throw new Error(`The ${IS_ACCOUNT_PAGE ? "server" : "node"} does not answer.`);
  });

  if (reply.status === 401) {
    setCredentials(null);
    throw new Error(REFUSED);
  }
  const value = await reply.json().catch(() => ({ error: `The answer has the status ${reply.status}, and cannot be read.` }));
  if (!reply.ok || "error" in value) throw new ApiError(value.error, reply.status);
  return value;
}

/** All pages of a list.
 * @type {(route: string, parameters?: Record<string, string>, signal?: AbortSignal) => Promise<{items: any[], warning: string | null}>} */
async function list(route, parameters = {}, signal = undefined) {
  const page = await call("GET", route, { ...parameters, limit: "1000" }, signal);
  if (page.next === null) return page;

  const rest = await list(route, { ...parameters, after: page.next }, signal);
  return { items: [...page.items, ...rest.items], warning: page.warning ?? rest.warning };
}

/** @type {(reply: {warning: string | null}) => HTMLElement[]} */
const warnings = (reply) => (reply.warning ? [problem(reply.warning)] : []);

/** Who looks at the page. `users` is null for the operator's staff, and `user` is set if a user has signed in.
 * @typedef {{name: string, scope: string, users: string[] | null, user: string | null, has_backups: boolean}} Viewer */
