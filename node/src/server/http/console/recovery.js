// Brings mail back, from the undelete period or from a backup.

/** The backups of the present holder of the name, the newest first.
 * @type {(user: string) => Promise<{backups: any[], problems: HTMLElement[]}>} */
async function backupsOf(user) {
  const found = await list(path`/accounts/${user}/backups`).catch((error) => {
    if (error instanceof ApiError && error.status === 404) return { items: [], warning: null };
    throw error;
  });

  const backups = found.items.filter((backup) => backup.deleted === null);
  return { backups: backups.sort((one, other) => Date.parse(other.time) - Date.parse(one.time)), problems: warnings(found) };
}

/** @type {(user: string) => HTMLElement} */
const backupPanel = (user) =>
  panel("Last backup", async () => {
    const { backups: [last], problems } = await backupsOf(user);
    if (!last) return problems.length > 0 ? problems : [problem("There is none.")];
    return [paragraph(when(last.time)), faint(`${counted(last.messages, "message")} in ${counted(last.mailboxes, "folder")}`), ...problems];
  });

/** @type {(user: string, hasBackups: boolean) => HTMLElement} */
function recoveryPanel(user, hasBackups) {
  const period = choice([["1h", "the last hour"], ["1d", "the last day"], ["7d", "the last week"], ["30d", "the last 30 days"]]);
  const undo = form("Undo deletions", () => undoDeletions(user, period.value), field("Deleted in", period));

  const restore = element("div", {});
  if (hasBackups) void fill(restore, () => restoreChoices(user));
  return card("Bring mail back", undo, restore);
}

/** @type {(user: string) => Promise<Content[]>} */
async function restoreChoices(user) {
  const { backups, problems } = await backupsOf(user);
  if (backups.length === 0) return problems.length > 0 ? problems : [faint("There is no backup to restore a folder from.")];

  const backup = choice(backups.map(({ time }) => [time, when(time).textContent ?? time]));
  const folders = element("div", {});
  const load = () => fill(folders, () => folderChoices(user, backup.value));

  backup.addEventListener("change", load);
  await load();
  const hint = backups.length > 1 ? [faint("If the folder is not in the list, choose an older backup.")] : [];
  return [...problems, field("From the backup of", backup), folders, ...hint];
}

/** @type {(user: string, at: string) => Promise<Content[]>} */
async function folderChoices(user, at) {
  const { items } = await list(path`/accounts/${user}/backups/mailboxes`, { at });
  const folder = choice(items.map(({ name, messages }) => [name, `${name} (${messages})`]));
  if (items.some(({ name }) => name === "INBOX")) folder.value = "INBOX";
  const depth = choice([["", "without its subfolders"], ["all", "with its subfolders"]]);

  const restore = () => restoreFolder(user, { mailbox: folder.value, subfolders: depth.value !== "", at });
  return [form("Restore folder", restore, field("Folder", folder), field("Subfolders", depth))];
}

/** @type {(user: string, since: string) => Promise<void>} */
async function undoDeletions(user, since) {
  const route = path`/accounts/${user}/undo`;
  /** @type {(undone: any) => string} */
  const gaps = (undone) =>
    undone.lost > 0 || undone.not_kept_until ? " Some deleted mail is no longer kept; restore it from a backup." : "";

  notify("Looking…", "ok");
  const plan = await call("POST", route, { since, dry_run: true });
  if (plan.mailboxes.length === 0) return notify(`Nothing from that time can be brought back.${gaps(plan)}`, "bad");
  notify("", "ok");

  const folders = plan.mailboxes.map((/** @type {any} */ one) => `${one.mailbox} (${one.messages})`).join(", ");
  const question = [`Bring back ${counted(plan.messages, "message")} for `, named(user), "?"];
  await act("Bring back", question, `They return to ${folders}. Nothing else changes.${gaps(plan)}`, async () => {
    const undone = await call("POST", route, { since });
    return `Brought back ${counted(undone.messages, "message")}.${gaps(undone)}`;
  });
}

/** @type {(user: string, wanted: {mailbox: string, subfolders: boolean, at: string}) => Promise<void>} */
async function restoreFolder(user, wanted) {
  /** @type {(isDryRun: boolean) => Promise<any>} */
  const restore = async (isDryRun) => {
    const report = await call("POST", path`/accounts/${user}/restore`, { ...wanted, exact: true, dry_run: isDryRun });
    return report.accounts[0] ?? { messages: 0, mailboxes: 0, elsewhere: 0, notes: [] };
  };
  /** @type {(restored: any) => string} */
  const rest = ({ elsewhere, notes }) => {
    const moved = elsewhere > 0 ? [`Other folders, such as Trash, have ${counted(elsewhere, "message")} of it now.`] : [];
    return [...moved, ...notes].map((note) => ` ${note[0].toUpperCase()}${note.slice(1)}`).join("");
  };

  notify("Looking…", "ok");
  const plan = await restore(true);
  if (plan.messages + plan.mailboxes === 0) {
    return notify(`The account has all that this backup has in that folder.${rest(plan)}`, "bad");
  }
  notify("", "ok");

  const effect = `This adds ${counted(plan.messages, "missing message")}. Nothing is removed or changed.${rest(plan)}`;
  await act("Restore", ["Restore ", named(wanted.mailbox), " for ", named(user), "?"], effect, async () => {
    const restored = await restore(false);
    return `Restored ${counted(restored.messages, "message")}.${rest(restored)}`;
  });
}
