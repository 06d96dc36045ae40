// Calls the management API. The token stays in this tab, and is gone when the tab is closed.

const TOKEN_KEY = "roost-token";

/** Encodes each inserted value as one part of the path.
 * @type {(texts: TemplateStringsArray, ...values: (string | number)[]) => string} */
const path = (texts, ...values) => String.raw({ raw: texts }, ...values.map(encodeURIComponent));

/** Empty parameters are left out.
 * @type {(method: string, route: string, parameters?: Record<string, string | boolean>) => Promise<any>} */
async function call(method, route, parameters = {}) {
  // The browser would resolve such a part, and so call another route.
  if (route.split("/").some((step) => step === "." || step === "..")) {
    throw new Error("The console cannot handle this name. Use the roost command.");
  }

  const given = Object.entries(parameters).filter(([, value]) => value !== "");
  const query = method === "GET" ? `?${new URLSearchParams(given.map(([name, value]) => [name, String(value)]))}` : "";
  const request = {
    method,
    headers: { Authorization: `Bearer ${sessionStorage.getItem(TOKEN_KEY)}` },
    body: method === "GET" ? null : JSON.stringify(Object.fromEntries(given)),
  };
  const reply = await fetch(new URL(`api/v1${route}${query}`, location.origin + location.pathname), request).catch(() => {
    throw new Error("The node does not answer.");
  });

  if (reply.status === 401) {
    sessionStorage.removeItem(TOKEN_KEY);
    throw new Error("This token is not valid.");
  }
  const value = await reply.json().catch(() => ({ error: `The node answered with status ${reply.status}.` }));
  if (!reply.ok) throw new Error(value.error);
  return value;
}

/** All pages of a list.
 * @type {(route: string, parameters?: Record<string, string>) => Promise<{items: any[], warning: string | null}>} */
async function list(route, parameters = {}) {
  const page = await call("GET", route, { ...parameters, limit: "1000" });
  if (page.next === null) return page;

  const rest = await list(route, { ...parameters, after: page.next });
  return { items: [...page.items, ...rest.items], warning: page.warning ?? rest.warning };
}

/** @type {(reply: {warning: string | null}) => HTMLElement[]} */
const warnings = (reply) => (reply.warning ? [problem(reply.warning)] : []);
