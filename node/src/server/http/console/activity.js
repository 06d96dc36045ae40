// What recently happened to a user: her logins, and where her mail went.

const ACTIVITY_ROWS = 20;
const ACTIVITY_ROWS_MAX = 1000;

/** @type {Record<string, string>} */
const SERVICES = {
  imap: "IMAP",
  pop3: "POP3",
  smtp: "sending",
  submission: "sending",
  jmap: "this page or JMAP",
  sieve: "filter editor",
  managesieve: "filter editor",
  command: "administration",
};

/** A protocol and an address, in the words of whoever reads them. @type {(service?: string, remote?: string) => string} */
function clientOf(service = "", remote = "") {
  return IS_ACCOUNT_PAGE ? [SERVICES[service] ?? service, remote].filter(Boolean).join(" from ") : `${service} ${remote}`.trim();
}

/** @type {(activity: any) => HTMLElement} */
function describe({ kind, why, mailbox, to, messages, from, author, message_id: id, app_password: label, sieve, by }) {
  const count = counted(messages ?? 0, "message");
  const folder = named(mailbox ?? "a folder");
  /** @type {Record<string, Content[]>} */
  const texts = {
    login: ["Password accepted"],
    login_refused: [`Refused: ${why}`],
    delivery: mailbox ? ["Delivered to ", folder] : ["Accepted, and not stored"],
    delivery_refused: [`Not delivered: ${why}`],
    submission: ["Sent a message"],
    submission_refused: [`Not sent: ${why}`],
    move: [`Moved ${count} from `, folder, " to ", named(to)],
    expunge: [`Deleted ${count} from `, folder],
    mailbox_renamed: ["Renamed ", folder, " to ", named(to)],
    mailbox_deleted: ["Deleted the folder ", folder],
    script_changed: ["Changed the filters"],
  };

  const senders = [author && `from ${author}`, from && from !== author && `${author ? "sent by" : "from"} ${from}`];
  const details = [...senders, id, label && `app password ${label}`, sieve && `filter: ${sieve}`, by && `by ${by}`].filter(Boolean);
  const summary = element("p", why ? { class: "problem" } : {}, ...(texts[kind] ?? [kind]));
  return element("div", {}, summary, ...(details.length > 0 ? [faint(details.join(" · "))] : []));
}

/** Shows the newest records, and more of them on request.
 * @type {(place: HTMLElement, user: string, filter: Record<string, string>, limit?: number) => Promise<void>} */
const showActivity = (place, user, filter, limit = ACTIVITY_ROWS) =>
  fill(place, async () => {
    const found = await call("GET", path`/accounts/${user}/activity`, { ...filter, limit: String(limit), all_sites: true });
    const columns = IS_ACCOUNT_PAGE ? 3 : 4;
    const rows = found.items.map((/** @type {any} */ activity) =>
      [when(activity.unix_ms), describe(activity), clientOf(activity.service, activity.remote), activity.site].slice(0, columns),
    );

    const showMore = async () => {
      await showActivity(place, user, filter, Math.min(10 * limit, ACTIVITY_ROWS_MAX));
      place.focus({ preventScroll: true });
    };
    const more = limit < ACTIVITY_ROWS_MAX ? form("Show more", showMore) : faint(`These are the newest ${limit}.`);
    const headings = ["Time", "", IS_ACCOUNT_PAGE ? "Using" : "Client", "Site"].slice(0, columns);
    return [...warnings(found), table(headings, rows, "Nothing is recorded."), ...(rows.length < limit ? [] : [more])];
  });

/** @type {(user: string) => HTMLElement} */
function loginsPanel(user) {
  const results = element("div", { tabindex: "-1" }, faint("Loading…"));
  const only = choice([["logins", "all"], ["refusals", "only those that were refused"]]);
  const load = () => showActivity(results, user, { only: only.value });

  only.addEventListener("change", load);
  void load();
  return card("Recent logins", field("Show", only), results);
}

/** @type {(user: string) => HTMLElement} */
function mailPanel(user) {
  const results = element("div", { tabindex: "-1" }, faint("Loading…"));
  const input = element("input", { type: "search" });
  const load = () => showActivity(results, user, { only: "mail", matching: input.value.trim() });

  void load();
  return card("Where mail went", form("Filter", load, field("Sender, Message-ID, folder or address", input)), results);
}
