// Who can get into an account: its sessions and its app passwords.

/** @type {(sites: string[], what: string) => string} */
function atPendingSites(sites, what) {
  if (sites.length === 0) return "";
  return IS_ACCOUNT_PAGE ? `One of our servers ${what}.` : `Site ${sites.join(" and site ")} ${what}.`;
}

/** @type {(user: string, mayAct: boolean) => HTMLElement} */
const sessionsPanel = (user, mayAct) =>
  panel(IS_ACCOUNT_PAGE ? "Connected now" : "Sessions", async () => {
    const found = await list("/sessions", { pattern: user, all_sites: "true" });
    const columns = IS_ACCOUNT_PAGE ? 2 : 3;
    const rows = found.items.map((session) =>
      [clientOf(session.protocol, session.remote), when(session.since_unix_s * 1000), session.site].slice(0, columns),
    );

    const effect = "All mail programs are disconnected. Those that have a valid password can log in again.";
    const end = () =>
      act("End sessions", ["End all sessions of ", named(user), "?"], effect, async () => {
        const { kicked } = await call("POST", path`/accounts/${user}/kick`, { all_sites: true });
        return `Ended ${counted(kicked, "session")}.`;
      });

    // A JMAP client can be logged in without a connection.
    const actions = mayAct ? [element("div", { class: "buttons" }, form("End sessions", end), form("Secure account", () => secure(user)))] : [];
    const headings = [IS_ACCOUNT_PAGE ? "Using" : "Client", "Since", "Site"].slice(0, columns);
    return [...warnings(found), table(headings, rows, "None."), ...actions];
  });

/** @type {(user: string) => Promise<void>} */
function secure(user) {
  const effect =
    "Do this if a stranger got in, after the main password has been changed. All mail programs are disconnected, all app " +
    "passwords and push notifications are revoked, and a filter that forwards mail is turned off.";

  return act("Secure", ["Secure the account ", named(user), "?"], effect, async () => {
    const secured = await call("POST", path`/accounts/${user}/secure`);
    const script = secured.script === null ? "" : ` Turned off the filter ${secured.script}.`;
    const done = `Ended ${counted(secured.sessions, "session")}, and revoked ${counted(secured.app_passwords.length, "app password")}.${script}`;
    const who = atPendingSites(secured.pending_sites, "has not confirmed") || "A server did not answer.";
    return { done, rest: secured.complete ? "" : `${who} Do this again later.` };
  });
}

/** @type {(user: string, label: string) => Promise<void>} */
const revoke = (user, label) =>
  act("Revoke", ["Revoke the app password ", named(label), "?"], "It stops working, and its sessions end. This cannot be undone.", async () => {
    const { pending_sites: sites } = await call("DELETE", path`/accounts/${user}/passwords/${label}`);
    return { done: `Revoked ${label}.`, rest: atPendingSites(sites, "still accepts it, until the change has reached it") };
  });

/** @type {(user: string) => HTMLElement} */
function newPasswordForm(user) {
  const label = element("input", { required: "", maxlength: "60", placeholder: "phone" });
  const create = async () => {
    // The address of such a label would be another one.
    if (/^\.\.?$/.test(label.value.trim())) throw new Error("Choose another name.");

    const made = await call("POST", path`/accounts/${user}/passwords`, { label: label.value.trim() });
    const advice = paragraph("Enter it on that device instead of your main password. It is shown only this once.");
    await tell(["The app password for ", named(made.label)], [element("code", { class: "secret" }, made.password), advice], ["Done"]);
    await show();
  };
  return form("Create app password", create, field("Name of a new device", label));
}

/** @type {(user: string, mayAct: boolean, mayCreate: boolean) => HTMLElement} */
const passwordsPanel = (user, mayAct, mayCreate) =>
  panel("App passwords", async () => {
    const { items } = await list(path`/accounts/${user}/passwords`);
    const rows = items.map(({ label, services, created, expires }) => [
      label,
      services.length === 0 ? "everything" : services.join(", "),
      when(created * 1000),
      expires === null ? "never" : expires * 1000 < Date.now() ? problem("has expired") : when(expires * 1000),
      mayAct ? form("Revoke", () => revoke(user, label)) : "",
    ]);

    const creation = [faint("Give each device a password of its own. You can then lock a lost one out."), newPasswordForm(user)];
    return [table(["Device", "For", "Created", "Expires", ""], rows, "None."), ...(mayCreate ? creation : [])];
  });
