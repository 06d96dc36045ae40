// The help desk's pages: finding a user, and one user's state, history and actions.

const ACTIVITY_ROWS = 20;

/** @type {(user: string) => HTMLElement} */
const userLink = (user) => element("a", { href: `#user=${encodeURIComponent(user)}` }, user);

/** @type {(text: string) => Content[]} */
function searchPage(text) {
  const input = element("input", { type: "search", required: "", autofocus: "", value: text });
  const search = async () => {
    location.hash = `#find=${encodeURIComponent(input.value.trim())}`;
  };
  const question = element("section", {}, element("h1", {}, "Find a user"), form("Find", search, field("Name, or a part of it", input)));
  if (text === "") return [question];

  const results = panel("Users", async () => {
    const found = await call("GET", "/users", { matching: text, limit: "50" });
    const rows = found.items.map((/** @type {any} */ entry) => [userLink(entry.user)]);
    const more = found.next === null ? [] : [faint("There are more. Type a longer part of the name.")];
    const typed = rows.length > 0 ? [] : [paragraph("See what happened under the name ", userLink(text), ".")];
    return [...warnings(found), table([""], rows, "No listed user has such a name."), ...more, ...typed];
  });
  return [question, results];
}

/** @type {(user: string, scope: string) => Promise<Content[]>} */
async function userPage(user, scope) {
  const mayAct = scope !== "read";
  const title = element("h1", {}, named(user));
  const history = () => (mayAct ? [loginsPanel(user), mailPanel(user)] : []);

  const account = await call("GET", path`/accounts/${user}`).catch((error) => ({ error: messageOf(error) }));
  if (account.error) return [title, problem(account.error), ...history()];

  const departed = account.has_user === false ? [problem("No user database has this user, so nobody can log in.")] : [];
  return [
    title,
    ...departed,
    element("div", { class: "facts" }, quotaPanel(user), placementPanel(user), backupPanel(user)),
    ...history(),
    element("div", { class: "cards" }, sessionsPanel(account.user, mayAct), passwordsPanel(user, mayAct)),
    element("div", { class: "cards" }, foldersPanel(user), ...(mayAct ? [recoveryPanel(user)] : [])),
  ];
}

/** @type {(user: string) => HTMLElement} */
const quotaPanel = (user) =>
  panel("Quota", async () => {
    const { storage, messages } = await call("GET", path`/accounts/${user}/quota`);
    const limit = storage.limit === null ? ", no limit" : ` of ${size(storage.limit)}`;
    const percent = Math.max(storage.percent ?? 0, messages.percent ?? 0);
    const meter = element("meter", { value: String(percent), max: "100", high: "90", optimum: "0", "aria-label": "Quota used" });
    return [
      paragraph(size(storage.used) + limit),
      ...(storage.limit === null && messages.limit === null ? [] : [meter]),
      faint(counted(messages.used, "message") + (messages.limit === null ? "" : ` of ${messages.limit}`)),
      ...(percent >= 100 ? [problem("The account is full, so new mail is refused.")] : []),
    ];
  });

/** @type {(user: string) => HTMLElement} */
const placementPanel = (user) =>
  panel("Owner and replication", async () => {
    const { owner, replication } = await call("GET", path`/accounts/${user}/placement`);
    if (replication === null) return [problem(owner === null ? "No node owns it now." : `Node ${owner} does not answer.`)];

    const sites = replication.sites.map((/** @type {any} */ site) => {
      const [behind] = site.behind;
      if (!site.up) return problem(`Site ${site.site} is cut off: ${site.trouble}`);
      if (behind) return problem(`Site ${site.site} is ${Math.ceil(behind.lag_seconds)} s behind. ${behind.why ?? ""}`);
      return faint(`Site ${site.site} ${site.looked.all ? "is up to date" : "is being compared"}.`);
    });
    return [paragraph(`Node ${owner}`), ...(sites.length > 0 ? sites : [faint("There is no other site.")])];
  });

/** The backups of the present holder of the name, the newest first. @type {(user: string) => Promise<any[]>} */
async function backupsOf(user) {
  const { items } = await list(path`/accounts/${user}/backups`);
  return items.filter((backup) => backup.deleted === null).sort((one, other) => Date.parse(other.time) - Date.parse(one.time));
}

/** @type {(user: string) => HTMLElement} */
const backupPanel = (user) =>
  panel("Last backup", async () => {
    const [last] = await backupsOf(user);
    if (!last) return [problem("There is none.")];
    return [paragraph(when(last.time)), faint(`${counted(last.messages, "message")} in ${counted(last.mailboxes, "folder")}`)];
  });

/** @type {(activity: any) => HTMLElement} */
function describe({ kind, why, mailbox, to, messages, from, message_id: id, sieve, by }) {
  const count = counted(messages ?? 0, "message");
  const folder = named(mailbox ?? "a folder");
  /** @type {Record<string, Content[]>} */
  const texts = {
    login: ["Password accepted"],
    login_refused: [`Refused: ${why}`],
    delivery: mailbox ? ["Delivered to ", folder] : ["Accepted, and not stored"],
    delivery_refused: [`Not delivered: ${why}`],
    move: [`Moved ${count} from `, folder, " to ", named(to)],
    expunge: [`Deleted ${count} from `, folder],
    mailbox_renamed: ["Renamed ", folder, " to ", named(to)],
    mailbox_deleted: ["Deleted the folder ", folder],
  };

  const details = [from && `from ${from}`, id, sieve && `filter: ${sieve}`, by && `by ${by}`].filter(Boolean);
  const summary = element("p", why ? { class: "problem" } : {}, ...(texts[kind] ?? [kind]));
  return element("div", {}, summary, ...(details.length > 0 ? [faint(details.join(" · "))] : []));
}

/** @type {(user: string, only: string, matching: string) => Promise<Content[]>} */
async function activityTable(user, only, matching) {
  const limit = String(matching === "" ? ACTIVITY_ROWS : 10 * ACTIVITY_ROWS);
  const found = await call("GET", path`/accounts/${user}/activity`, { only, matching, limit, all_sites: true });
  const rows = found.items.map((/** @type {any} */ activity) => {
    const client = [activity.service, activity.remote].filter(Boolean).join(" ");
    return [when(activity.unix_ms), describe(activity), client, activity.site];
  });

  const more = rows.length < Number(limit) ? [] : [faint(`These are the newest ${limit}.`)];
  return [...warnings(found), table(["Time", "", "Client", "Site"], rows, "Nothing is recorded."), ...more];
}

/** @type {(user: string) => HTMLElement} */
const loginsPanel = (user) => panel("Recent logins", () => activityTable(user, "logins", ""));

/** @type {(user: string) => HTMLElement} */
const mailPanel = (user) =>
  panel("Where mail went", async () => {
    const input = element("input", { type: "search" });
    const results = element("div", {}, ...(await activityTable(user, "mail", "")));
    const filter = () => fill(results, () => activityTable(user, "mail", input.value.trim()));
    return [form("Filter", filter, field("Sender, Message-ID, folder or address", input)), results];
  });

/** @type {(user: string, mayAct: boolean) => HTMLElement} */
const sessionsPanel = (user, mayAct) =>
  panel("Sessions", async () => {
    const found = await list("/sessions", { pattern: user, all_sites: "true" });
    const rows = found.items.map((session) => [`${session.protocol} ${session.remote}`, when(session.since_unix_s * 1000), session.site]);
    const effect = "The user's mail programs are disconnected at all sites. They can log in again.";
    const end = () =>
      act("End sessions", ["End all sessions of ", named(user), "?"], effect, async () => {
        const { kicked } = await call("POST", path`/accounts/${user}/kick`, { all_sites: true });
        return `Ended ${counted(kicked, "session")}.`;
      });

    // A JMAP client can be logged in without a connection.
    const actions = mayAct ? [form("End sessions", end)] : [];
    return [...warnings(found), table(["Client", "Since", "Site"], rows, "None."), ...actions];
  });

/** @type {(user: string, mayAct: boolean) => HTMLElement} */
const passwordsPanel = (user, mayAct) =>
  panel("App passwords", async () => {
    const { items } = await list(path`/accounts/${user}/passwords`);
    const effect = "It stops working at all sites, and its sessions end. This cannot be undone.";
    /** @type {(label: string) => Promise<void>} */
    const revoke = (label) =>
      act("Revoke", ["Revoke the app password ", named(label), "?"], effect, async () => {
        await call("DELETE", path`/accounts/${user}/passwords/${label}`);
        return `Revoked ${label}.`;
      });

    const rows = items.map(({ label, created }) => [label, when(created * 1000), mayAct ? form("Revoke", () => revoke(label)) : ""]);
    return [table(["Label", "Created", ""], rows, "None.")];
  });

/** @type {(user: string) => HTMLElement} */
const foldersPanel = (user) =>
  panel("Folders", async () => {
    const { items } = await list(path`/accounts/${user}/mailboxes`);
    const rows = items.map((folder) => [folder.name, String(folder.messages), String(folder.unseen), size(folder.vsize)]);
    return [table(["Name", "Messages", "Unread", "Size"], rows, "None.")];
  });

/** @type {(user: string) => HTMLElement} */
const recoveryPanel = (user) =>
  panel("Bring mail back", async () => {
    const period = choice([["1h", "the last hour"], ["1d", "the last day"], ["7d", "the last week"], ["30d", "the last 30 days"]]);
    const undo = form("Undo deletions", () => undoDeletions(user, period.value), field("Deleted in", period));

    const backups = await backupsOf(user).catch(() => []);
    if (backups.length === 0) return [undo, faint("There is no backup to restore a folder from.")];

    const folder = element("input", { required: "" });
    const backup = choice(backups.map(({ time }) => [time, when(time).textContent ?? time]));
    const restore = () => restoreFolder(user, folder.value, backup.value);
    return [undo, form("Restore folder", restore, field("Folder", folder), field("From the backup of", backup))];
  });

/** @type {(user: string, since: string) => Promise<void>} */
async function undoDeletions(user, since) {
  const route = path`/accounts/${user}/undo`;
  /** @type {(undone: any) => string} */
  const gaps = (undone) =>
    undone.lost > 0 || undone.not_kept_until ? " Some deleted mail is no longer kept; restore it from a backup." : "";

  const plan = await call("POST", route, { since, dry_run: true });
  if (plan.mailboxes.length === 0) return notify(`Nothing from that time can be brought back.${gaps(plan)}`, "bad");

  const folders = plan.mailboxes.map((/** @type {any} */ one) => `${one.mailbox} (${one.messages})`).join(", ");
  const question = [`Bring back ${counted(plan.messages, "message")} for `, named(user), "?"];
  await act("Bring back", question, `They return to ${folders}. Nothing else changes.${gaps(plan)}`, async () => {
    const undone = await call("POST", route, { since });
    return `Brought back ${counted(undone.messages, "message")}.${gaps(undone)}`;
  });
}

/** @type {(user: string, mailbox: string, at: string) => Promise<void>} */
async function restoreFolder(user, mailbox, at) {
  /** @type {(isDryRun: boolean) => Promise<any>} */
  const restore = async (isDryRun) => {
    const report = await call("POST", path`/accounts/${user}/restore`, { mailbox, at, dry_run: isDryRun });
    return report.accounts[0] ?? { messages: 0, mailboxes: 0, elsewhere: 0, notes: [] };
  };
  /** @type {(restored: any) => string} */
  const rest = ({ elsewhere, notes }) => {
    const moved = elsewhere > 0 ? [`Other folders, such as Trash, have ${counted(elsewhere, "message")} of it now.`] : [];
    return [...moved, ...notes].map((note) => ` ${note}`).join("");
  };

  const plan = await restore(true);
  if (plan.messages + plan.mailboxes === 0) {
    return notify(`The account has all that this backup has in that folder.${rest(plan)}`, "bad");
  }

  const effect = `This adds ${counted(plan.messages, "missing message")}. Nothing is removed or changed.${rest(plan)}`;
  await act("Restore", ["Restore ", named(mailbox), " for ", named(user), "?"], effect, async () => {
    const restored = await restore(false);
    return `Restored ${counted(restored.messages, "message")}.${rest(restored)}`;
  });
}
