// Signs in, and shows the page that the address names. An address never makes a change.

/** Counts the calls of `show`, so that a slow page does not replace a later one. */
let shown = 0;

/** @type {() => Content[]} */
function signInPage() {
  const input = element("input", { type: "password", required: "", autofocus: "", autocomplete: "current-password" });
  const signIn = async () => {
    sessionStorage.setItem(TOKEN_KEY, input.value.trim());
    await call("GET", "/token");
    await show();
  };
  const hint = faint("Use one of api.tokens. This tab keeps it until you sign out or close the tab.");
  return [element("section", {}, element("h1", {}, "Sign in"), form("Sign in", signIn, field("API token", input)), hint)];
}

/** @type {(client: {name: string, scope: string} | null, isSite: boolean) => Content[]} */
function navigation(client, isSite) {
  /** @type {(href: string, text: string, isCurrent: boolean) => HTMLElement} */
  const link = (href, text, isCurrent) => element("a", isCurrent ? { href, "aria-current": "page" } : { href }, text);
  const dashboard = link("./", "Dashboard", false);
  if (client === null) return [dashboard];

  const signOut = async () => {
    sessionStorage.removeItem(TOKEN_KEY);
    await show();
  };
  const who = element("small", {}, `${client.name} (${client.scope})`);
  return [link("#", "Users", !isSite), link("#site", "Site", isSite), dashboard, who, form("Sign out", signOut)];
}

/** @type {(scope: string, address: URLSearchParams) => Promise<Content[]>} */
async function pageAt(scope, address) {
  const user = address.get("user");
  if (user) return userPage(user, scope);
  return address.has("site") ? sitePage(scope) : searchPage(address.get("find") ?? "");
}

/** @returns {Promise<void>} */
async function show() {
  const turn = ++shown;
  const address = new URLSearchParams(location.hash.slice(1));
  const main = part("main");
  main.setAttribute("aria-busy", "true");
  notify("", "ok");

  /** @type {(error: unknown) => null} */
  const report = (error) => {
    notify(messageOf(error), "bad");
    return null;
  };
  const client = sessionStorage.getItem(TOKEN_KEY) === null ? null : await call("GET", "/token").catch(report);
  const content = client === null ? signInPage() : await pageAt(client.scope, address).catch(report);
  if (turn !== shown) return;

  part("nav").replaceChildren(...navigation(client, address.has("site")));
  main.replaceChildren(...(content ?? []));
  main.removeAttribute("aria-busy");
  (document.querySelector("main [autofocus]") ? part("main [autofocus]") : main).focus({ preventScroll: true });
}

addEventListener("hashchange", show);
void show();
