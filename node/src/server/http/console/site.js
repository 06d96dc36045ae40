// The page of the site: its verdict, nodes, peers and busiest accounts. An administrator can drain, pause and promote.

/** @type {Record<string, [string, string]>} */
const VERDICTS = { well: ["ok", "All is well"], degraded: ["warn", "Degraded"], failing: ["bad", "Failing"] };

/** The text between backticks is a command. @type {(text: string) => HTMLElement} */
const nextStep = (text) => paragraph(...text.split("`").map((part, index) => (index % 2 ? element("code", {}, part) : part)));

/** @type {(scope: string) => Promise<Content[]>} */
async function sitePage(scope) {
  const isAdmin = scope === "admin";
  const [health, cluster] = await Promise.all([call("GET", "/health"), call("GET", "/cluster")]);
  const [tone, title] = VERDICTS[health.status] ?? ["", "Not known yet"];
  const reason = element("p", { class: "reason" }, health.reason);
  const verdict = element("section", { class: `verdict ${tone}` }, element("h1", {}, title), reason, nextStep(health.next_step));

  const isStandby = health.nodes.some((/** @type {any} */ node) => node.is_standby);
  return [
    verdict,
    ...(isStandby ? [standbyPanel(cluster.site, isAdmin)] : []),
    nodesPanel(cluster, isAdmin),
    peersPanel(cluster.id, isAdmin),
    busiestPanel(),
  ];
}

/** @type {() => HTMLElement} */
const busiestPanel = () =>
  panel("Busiest accounts", async () => {
    const busiest = await call("GET", "/top");
    const rows = busiest.accounts.map((/** @type {any} */ account) => [
      named(account.user),
      String(account.node),
      `${account.seconds.toFixed(2)} s`,
      account.file_calls.toLocaleString(),
      size(account.memory_bytes),
      account.stuck ? problem(`its home has not answered for ${account.stuck.seconds} s`) : "served",
    ]);
    const silent = busiest.unreachable.map((/** @type {number} */ node) => problem(`Node ${node} did not answer.`));
    const headings = ["User", "Node", "Time", "File calls", "Memory", "State"];
    return [...silent, table(headings, rows, "No account is open."), faint("Time and file calls are those of about the last minute.")];
  });

/** @type {(cluster: any, isAdmin: boolean) => HTMLElement} */
const nodesPanel = (cluster, isAdmin) =>
  panel(`Nodes of site ${cluster.site}`, async () => {
    const rows = cluster.nodes.map((/** @type {any} */ node) => {
      const state = node.unreachable ? "down" : node.draining ? "drained" : (node.why ?? "ready");
      const action = isAdmin && !node.arbiter ? drainForm(node) : "";
      return [node.name ?? `${cluster.site}${node.id}`, node.arbiter ? "arbiter" : node.role, state, String(node.sessions ?? 0), action];
    });
    return [table(["Node", "Role", "State", "Sessions", ""], rows, "None.")];
  });

/** @type {(node: any) => HTMLElement} */
function drainForm({ id, draining }) {
  if (draining) {
    return form("Undrain", () =>
      act("Undrain", [`Return node ${id} to service?`], "It gets its share of the accounts again.", async () => {
        await call("POST", path`/nodes/${id}/undrain`);
        return `Node ${id} takes accounts again.`;
      }),
    );
  }

  const effect = "Its accounts move to the other nodes, and load balancers send it no new clients. Sessions continue.";
  return form("Drain", () =>
    act("Drain", [`Drain node ${id}?`], effect, async () => {
      const drained = await call("POST", path`/nodes/${id}/drain`);
      return `Node ${id} is being drained.${drained.spare_vote ? "" : " Do not stop it: the site has no spare vote."}`;
    }),
  );
}

/** @type {(node: number, isAdmin: boolean) => HTMLElement} */
const peersPanel = (node, isAdmin) =>
  panel("Peer sites", async () => {
    const views = await list("/replication");
    const rows = views.items.find((view) => view.node === node).sites.map((/** @type {any} */ site) => {
      const lags = views.items.flatMap((view) => view.sites).filter((other) => other.site === site.site);
      const lag = Math.max(...lags.map((other) => other.lag_seconds));
      const state = site.paused ? "paused" : site.up ? "replicating" : `cut off: ${site.trouble}`;
      return [site.site, state, `${lag.toFixed(1)} s`, isAdmin ? pauseForm(site) : ""];
    });
    return [...warnings(views), table(["Site", "State", "Behind", ""], rows, "None.")];
  });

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
const standbyPanel = (site, isAdmin) =>
  panel("Standby", async () => {
    const effect = "It starts to serve users and to accept mail. Changes that have not arrived follow if the other site returns.";
    const promote = () =>
      act("Promote", ["Promote site ", named(site), "?"], effect, async () => {
        await call("POST", path`/replication/${site}/promote`);
        return `Site ${site} serves users now.`;
      });
    return [paragraph("This site receives all changes, and serves no users."), ...(isAdmin ? [form("Promote", promote)] : [])];
  });
