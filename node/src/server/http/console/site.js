// The page of the site: its verdict, nodes, peers and busiest accounts. An administrator can drain, pause and promote.

const SITE_INTERVAL_MS = 2500;
const SITE_TIMEOUT_MS = 8000;

/** @type {Record<string, [string, string]>} */
const VERDICTS = { well: ["ok", "All is well"], degraded: ["warn", "Degraded"], failing: ["bad", "Failing"] };

/** The text between backticks is a command. @type {(text: string) => HTMLElement} */
const nextStep = (text) => paragraph(...text.split("`").map((part, index) => (index % 2 ? element("code", {}, part) : part)));

/** The name that the verdict has for a node. @type {(cluster: any, id: number) => string} */
const nodeName = (cluster, id) => cluster.nodes.find((/** @type {any} */ node) => node.id === id)?.name ?? `${cluster.site}${id}`;

/** Follows the site for as long as the page is shown. @type {(viewer: Viewer) => Promise<Content[]>} */
async function sitePage(viewer) {
  const turn = shown;
  const stale = element("div", { role: "alert" });
  const parts = element("div", { class: "parts" });
  let updated = 0;

  const refresh = async () => {
    if (turn !== shown) return;
    try {
      update(parts, await siteParts(viewer.scope === "admin"));
      updated = Date.now();
      stale.replaceChildren();
    } catch (error) {
      const age = updated === 0 ? [] : [" This page is stale: it shows the site as of ", when(updated), "."];
      update(stale, [element("p", { class: "problem reason" }, messageOf(error), ...age)]);
    }
    parts.classList.toggle("outdated", stale.hasChildNodes());
    setTimeout(refresh, SITE_INTERVAL_MS);
  };
  await refresh();
  return [stale, parts];
}

/** Replaces the children that have changed, and leaves the focus on the button that has it.
 * @type {(place: HTMLElement, children: HTMLElement[]) => void} */
function update(place, children) {
  const buttons = () => [...place.querySelectorAll("button")];
  const focused = buttons().findIndex((button) => button === document.activeElement);

  if (place.children.length !== children.length) place.replaceChildren(...children);
  children.forEach((child, index) => {
    if (!child.isEqualNode(place.children[index])) place.children[index].replaceWith(child);
  });
  buttons()[focused]?.focus({ preventScroll: true });
}

/** @type {(isAdmin: boolean) => Promise<HTMLElement[]>} */
async function siteParts(isAdmin) {
  const signal = AbortSignal.timeout(SITE_TIMEOUT_MS);
  /** @type {(error: unknown) => {error: string}} */
  const failed = (error) => ({ error: messageOf(error) });
  const [health, cluster, views, busiest] = await Promise.all([
    call("GET", "/health", {}, signal),
    call("GET", "/cluster", {}, signal).catch(failed),
    list("/replication", {}, signal).catch(failed),
    call("GET", "/top", {}, signal).catch(failed),
  ]);
  if (cluster.error) return [verdictCard(health), card("Nodes", problem(cluster.error))];

  const isStandby = health.nodes.some((/** @type {any} */ node) => node.is_standby);
  return [
    verdictCard(health),
    ...(isStandby ? [standbyCard(cluster.site, isAdmin)] : []),
    nodesCard(cluster, isAdmin),
    card("Peer sites", ...("error" in views ? [problem(views.error)] : peers(views, cluster, isAdmin))),
    card("Busiest accounts", ...(busiest.error ? [problem(busiest.error)] : busyAccounts(busiest, cluster))),
  ];
}

/** @type {(health: any) => HTMLElement} */
function verdictCard(health) {
  const [tone, title] = VERDICTS[health.status] ?? ["", "Not known yet"];
  const findings = health.problems.length > 0 ? health.problems : [health];
  const lines = findings.flatMap((/** @type {any} */ finding) => [element("p", { class: "reason" }, finding.reason), nextStep(finding.next_step)]);
  return element("section", { class: `verdict ${tone}` }, element("h1", {}, title), ...lines);
}

/** @type {(busiest: any, cluster: any) => Content[]} */
function busyAccounts(busiest, cluster) {
  const rows = busiest.accounts.map((/** @type {any} */ account) => [
    named(account.user),
    nodeName(cluster, account.node),
    `${account.seconds.toFixed(2)} s`,
    account.file_calls.toLocaleString(),
    size(account.memory_bytes),
    account.stuck ? problem(`its home has not answered for ${account.stuck.seconds} s`) : "served",
  ]);
  const silent = busiest.unreachable.map((/** @type {number} */ id) => problem(`Node ${nodeName(cluster, id)} did not answer.`));
  const headings = ["User", "Node", "Time", "File calls", "Memory", "State"];
  return [...silent, table(headings, rows, "No account is open."), faint("Time and file calls are those of about the last minute.")];
}

/** @type {(cluster: any, isAdmin: boolean) => HTMLElement} */
function nodesCard(cluster, isAdmin) {
  const rows = cluster.nodes.map((/** @type {any} */ node) => {
    const name = nodeName(cluster, node.id);
    const state = node.unreachable ? problem("down") : node.draining ? "drained" : (node.why ?? "ready");
    const action = isAdmin && !node.arbiter ? drainForm(node, name) : "";
    return [name, String(node.id), node.arbiter ? "arbiter" : node.role, state, String(node.sessions ?? 0), action];
  });
  return card(`Nodes of site ${cluster.site}`, table(["Node", "ID", "Role", "State", "Sessions", ""], rows, "None."));
}

/** @type {(node: any, name: string) => HTMLElement} */
function drainForm({ id, draining }, name) {
  if (draining) {
    return form("Undrain", () =>
      act("Undrain", [`Return node ${name} to service?`], "It gets its share of the accounts again.", async () => {
        await call("POST", path`/nodes/${id}/undrain`);
        return `Node ${name} takes accounts again.`;
      }),
    );
  }

  const effect = "Its accounts move to the other nodes, and load balancers send it no new clients. Sessions continue.";
  return form("Drain", () =>
    act("Drain", [`Drain node ${name}?`], effect, async () => {
      const drained = await call("POST", path`/nodes/${id}/drain`);
      return `Node ${name} is being drained.${drained.spare_vote ? "" : " Do not stop it: the site has no spare vote."}`;
    }),
  );
}

/** @type {(views: {items: any[], warning: string | null}, cluster: any, isAdmin: boolean) => Content[]} */
function peers(views, cluster, isAdmin) {
  const rows = views.items.find((view) => view.node === cluster.id).sites.map((/** @type {any} */ site) => {
    const lags = views.items.flatMap((view) => view.sites).filter((other) => other.site === site.site);
    const lag = Math.max(...lags.map((other) => other.lag_seconds));
    const state = site.paused ? "paused" : site.up ? "replicating" : problem(`cut off: ${site.trouble}`);
    return [site.site, state, `${lag.toFixed(1)} s`, isAdmin ? pauseForm(site) : ""];
  });
  const warning = views.warning?.replace(/(?<=node )\d+/g, (id) => nodeName(cluster, Number(id))) ?? null;
  return [...warnings({ warning }), table(["Site", "State", "Behind", ""], rows, "None.")];
}

/** @type {(peer: any) => HTMLElement} */
function pauseForm({ site, paused }) {
  const verb = paused ? "Resume" : "Pause";
  const effect = paused
    ? "Both sites send each other what they have missed."
    : "No change goes to that site or comes from it until you resume. Accounts that require its confirmation get no mail.";
  return form(verb, () =>
    act(verb, [`${verb} replication with site `, named(site), "?"], effect, async () => {
      await call("POST", path`/replication/${site}/${verb.toLowerCase()}`);
      return `Replication with site ${site} is ${paused ? "resumed" : "paused"}.`;
    }),
  );
}

/** @type {(site: string, isAdmin: boolean) => HTMLElement} */
function standbyCard(site, isAdmin) {
  const effect = "It starts to serve users and to accept mail. Changes that have not arrived follow if the other site returns.";
  const promote = () =>
    act("Promote", ["Promote site ", named(site), "?"], effect, async () => {
      await call("POST", path`/replication/${site}/promote`);
      return `Site ${site} serves users now.`;
    });
  return card("Standby", paragraph("This site receives all changes, and serves no users."), ...(isAdmin ? [form("Promote", promote)] : []));
}
