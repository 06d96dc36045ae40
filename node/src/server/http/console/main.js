// Signs in, and shows the page that the address names. An address never makes a change.

/** Counts the calls of `show`, so that a slow page does not replace a later one. */
let shown = 0;
/** @type {Viewer | null} */
let viewer = null;

/** @type {(authorization: string) => Promise<void>} */
async function signIn(authorization) {
  setCredentials(authorization);
  notify("Signing in…", "ok");
  viewer = await call("GET", "/token");
  await show();
}

/** @type {(label: string, attributes: Record<string, string>) => HTMLElement} */
function tokenForm(label, attributes) {
  const input = element("input", { type: "password", required: "", ...attributes });
  return form("Sign in", () => signIn(`Bearer ${input.value.trim()}`), field(label, input));
}

/** @type {() => Content[]} */
function passwordForms() {
  const name = element("input", { required: "", autofocus: "", autocomplete: "username", autocapitalize: "none" });
  const password = element("input", { type: "password", required: "", autocomplete: "current-password" });
  const submit = () => {
    const pair = new TextEncoder().encode(`${name.value.trim()}:${password.value}`);
    return signIn(`Basic ${btoa(String.fromCharCode(...pair))}`);
  };

  const token = element("details", {}, element("summary", {}, "I have an access token"), tokenForm("Access token", {}));
  return [form("Sign in", submit, field("Mail address", name), field("Password", password)), token];
}

/** @type {() => Content[]} */
function signInPage() {
  const forms = IS_ACCOUNT_PAGE ? passwordForms() : [tokenForm("API token", { autofocus: "", autocomplete: "current-password" })];
  const hint = IS_ACCOUNT_PAGE
    ? "Use your main password. You are signed out when you close or reload this page."
    : "Use one of api.tokens. This tab keeps it until you sign out or close the tab.";
  return [element("section", {}, element("h1", {}, "Sign in"), ...forms), faint(hint)];
}

/** @type {(address: URLSearchParams) => Content[]} */
function navigation(address) {
  /** @type {(href: string, text: string, isCurrent: boolean) => HTMLElement} */
  const link = (href, text, isCurrent) => element("a", isCurrent ? { href, "aria-current": "page" } : { href }, text);
  const dashboard = link("./", "Dashboard", false);
  if (viewer === null) return IS_ACCOUNT_PAGE ? [] : [dashboard];

  const signOut = form("Sign out", async () => {
    setCredentials(null);
    // The next person at this browser must not land on this one's page.
    if (IS_ACCOUNT_PAGE) history.replaceState(null, "", location.pathname);
    await show();
  });
  if (viewer.user !== null) {
    const isOwn = address.size === 0;
    return [...(viewer.users?.length ? [link("#", "My account", isOwn), link("#find", "My users", !isOwn)] : []), signOut];
  }

  const isSite = address.has("site");
  const site = viewer.users === null ? [link("#site", "Site", isSite), dashboard] : [];
  return [link("#", "Users", !isSite), ...site, element("small", {}, `${viewer.name} (${viewer.scope})`), signOut];
}

/** @type {(address: URLSearchParams) => Promise<Content[]>} */
async function pageAt(address) {
  if (credentials !== null) viewer = await call("GET", "/token");
  if (credentials === null || viewer === null) return signInPage();

  const user = address.get("user") ?? (address.has("find") ? null : viewer.user);
  if (user) return userPage(user, viewer);
  return address.has("site") ? sitePage(viewer) : searchPage(address.get("find") ?? "", viewer);
}

/** @returns {Promise<void>} */
async function show() {
  const turn = ++shown;
  const address = new URLSearchParams(location.hash.slice(1));
  const main = part("main");
  main.setAttribute("aria-busy", "true");
  notify("", "ok");
  dialog().close("");

  const content = await pageAt(address).catch((error) => {
    const failure = problem(messageOf(error));
    return credentials === null ? [failure, ...signInPage()] : [failure, form("Try again", show)];
  });
  if (turn !== shown) return;

  if (credentials === null) viewer = null;
  part("nav").replaceChildren(...navigation(address));
  main.replaceChildren(...content);
  main.removeAttribute("aria-busy");
  (document.querySelector("main [autofocus]") ? part("main [autofocus]") : main).focus({ preventScroll: true });
}

addEventListener("hashchange", show);
void show();
