// The pages about users: finding one, and one user's account.

/** @type {(user: string) => HTMLElement} */
const userLink = (user) => element("a", { href: `#user=${encodeURIComponent(user)}` }, user);

/** @type {(text: string, viewer: Viewer) => Content[]} */
function searchPage(text, viewer) {
  const input = element("input", { type: "search", required: "", autofocus: "", value: text });
  const search = async () => {
    if (input.value.trim() === text) await show();
    else location.hash = `#find=${encodeURIComponent(input.value.trim())}`;
  };
  const question = element("section", {}, element("h1", {}, "Find a user"), form("Find", search, field("Name, or a part of it", input)));
  if (viewer.users !== null) return [question, usersPanel(text), usagePanel()];
  return text === "" ? [question] : [question, usersPanel(text)];
}

/** @type {(text: string) => HTMLElement} */
const usersPanel = (text) =>
  panel("Users", async () => {
    const found = await call("GET", text === "" ? "/accounts" : "/users", { matching: text, limit: "50" });
    const rows = found.items.map((/** @type {any} */ entry) => [userLink(entry.user)]);
    const more = found.next === null ? [] : [faint("There are more. Type a longer part of the name.")];
    const typed = rows.length > 0 || text === "" ? [] : [paragraph("See what happened under the name ", userLink(text), ".")];
    return [...warnings(found), table([""], rows, "No listed user has such a name."), ...more, ...typed];
  });

/** @type {() => HTMLElement} */
const usagePanel = () =>
  panel("Usage", async () => {
    const found = await list("/usage", { by: "domain" });
    const rows = found.items.map(({ name, accounts, messages, storage, storage_limit: limit }) => [
      name,
      accounts.toLocaleString(),
      messages.toLocaleString(),
      size(storage) + (limit === null ? "" : ` of ${size(limit)}`),
    ]);
    return [...warnings(found), table(["Domain", "Accounts", "Messages", "Storage"], rows, "Nobody has mail yet.")];
  });

/** @type {(user: string, viewer: Viewer) => Promise<Content[]>} */
async function userPage(user, viewer) {
  const mayAct = viewer.scope !== "read";
  const title = element("h1", {}, named(user));
  const history = () => (mayAct ? [loginsPanel(user), mailPanel(user)] : []);

  const account = await call("GET", path`/accounts/${user}`).catch((error) => ({ error: messageOf(error) }));
  if (account.error) return [title, problem(account.error), ...history()];

  const departed = account.has_user === false ? [problem("No user database has this user, so nobody can log in.")] : [];
  const facts = [quotaPanel(user)];
  if (viewer.users === null) facts.push(placementPanel(user));
  if (viewer.has_backups) facts.push(backupPanel(user));

  const recovery = mayAct ? [recoveryPanel(user, viewer.has_backups)] : [];
  const tasks = [passwordsPanel(user, mayAct, account.user === viewer.user), element("div", { class: "cards" }, sessionsPanel(account.user, mayAct), ...recovery)];
  // A user comes to do something, and the help desk to find out what has happened.
  const rest = IS_ACCOUNT_PAGE ? [...tasks, ...history()] : [...history(), ...tasks];
  return [title, ...departed, element("div", { class: "facts" }, ...facts), ...rest, foldersPanel(user)];
}

/** @type {(usage: any, whose: string) => Content[]} */
function usageLines({ storage, messages }, whose) {
  const limit = storage.limit === null ? ", no limit" : ` of ${size(storage.limit)}`;
  const percent = Math.max(storage.percent ?? 0, messages.percent ?? 0);
  const meter = element("meter", { value: String(percent), max: "100", high: "90", optimum: "0", "aria-label": `Used by ${whose}` });
  return [
    paragraph(size(storage.used) + limit),
    ...(storage.limit === null && messages.limit === null ? [] : [meter]),
    faint(counted(messages.used, "message") + (messages.limit === null ? "" : ` of ${messages.limit}`)),
    ...(percent >= 100 ? [problem(`The space of ${whose} is full, so new mail is refused.`)] : []),
  ];
}

/** @type {(user: string) => HTMLElement} */
const quotaPanel = (user) =>
  panel(IS_ACCOUNT_PAGE ? "Storage" : "Quota", async () => {
    const { group, ...own } = await call("GET", path`/accounts/${user}/quota`);
    const shared = group ? [element("h2", {}, "Shared by all of ", named(group.name)), ...usageLines(group, group.name)] : [];
    return [...usageLines(own, "this account"), ...shared];
  });

/** @type {(user: string) => HTMLElement} */
const placementPanel = (user) =>
  panel("Owner and replication", async () => {
    const [{ owner, replication }, cluster] = await Promise.all([call("GET", path`/accounts/${user}/placement`), call("GET", "/cluster")]);
    const node = `Node ${nodeName(cluster, owner)}`;
    if (replication === null) return [problem(owner === null ? "No node owns it now." : `${node} does not answer.`)];

    const sites = replication.sites.map((/** @type {any} */ site) => {
      const [behind] = site.behind;
      if (!site.up) return problem(`Site ${site.site} is cut off: ${site.trouble}`);
      if (behind) return problem(`Site ${site.site} is ${Math.ceil(behind.lag_seconds)} s behind. ${behind.why ?? ""}`);
      return faint(`Site ${site.site} ${site.looked.all ? "is up to date" : "is being compared"}.`);
    });
    return [paragraph(node), ...(sites.length > 0 ? sites : [faint("There is no other site.")])];
  });

/** @type {(user: string) => HTMLElement} */
const foldersPanel = (user) =>
  panel("Folders", async () => {
    const { items } = await list(path`/accounts/${user}/mailboxes`);
    const rows = items.map((folder) => [folder.name, String(folder.messages), String(folder.unseen), size(folder.vsize)]);
    return [table(["Name", "Messages", "Unread", "Size"], rows, "None.")];
  });
