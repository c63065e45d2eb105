// The nodes section: a table with the state, role, lag and version of each node.

import { actionButton } from "./actions.js";
import { path } from "./api.js";
import { h, patch } from "./dom.js";
import { badge, capitalize, compareNames, list, plural, tag } from "./ui.js";

const states = { ok: ["good", "Up"], faulty: ["warn", "Faulty"], down: ["bad", "Down"] };
const lagHelp = "Entries of the Raft leader's log that the node lacks";
const maxListedClients = 5; // more healthy clients are one row, as in cohort status

let expanded = false; // whether the healthy clients are listed below their row

export function renderNodes(element, cluster) {
  const { nodes } = cluster.status.health;
  const healthy = nodes.filter((n) => n.role === "client" && n.state === "ok" && !n.draining && !cluster.hasProblem(n));
  const folded = healthy.length > maxListedClients ? healthy : [];
  const toggle = () => {
    expanded = !expanded;
    renderNodes(element, cluster);
  };
  const heading = (text, title) => h("th", { scope: "col", title }, text);
  patch(element, h("div.card", null, h("table.nodes", null,
    h("thead", null, h("tr", null,
      heading("Node"), heading("State"), heading("Role"), heading(dutiesLabel(cluster)), heading("Lag", lagHelp), heading("Version"),
      cluster.admin && heading(h("span.offscreen", null, "Action")))),
    h("tbody", null,
      nodes.filter((node) => !folded.includes(node)).map((node) => row(cluster, node)),
      folded.length > 0 && clientsRow(cluster, folded, toggle),
      expanded && folded.map((node) => row(cluster, node))))));
}

const dutiesLabel = (cluster) => (cluster.requiredLocks.length > 0 ? "Lord or holder of" : "Lord of");

const cell = (label, ...content) => h("td", { "data-label": label }, content);

// dutiesOf returns the legions and required locks that the nodes hold, and the content of their cell.
function dutiesOf(cluster, nodes) {
  const names = nodes.map((n) => n.name);
  const legions = cluster.legions.filter((l) => names.includes(l.lord)).map((l) => l.name);
  const locks = cluster.requiredLocks.filter((l) => names.includes(l.holder));
  const all = [...legions, ...locks.map((l) => `lock ${l.name}${l.stale ? " (last known)" : ""}`)];
  return { legions, locks, duties: all.length > 0 ? all.join(", ") : unknown("none") };
}

// clientsRow summarizes healthy clients, with a button that lists them.
function clientsRow(cluster, clients, toggle) {
  const versions = [...new Set(clients.map((n) => n.version).filter(Boolean))].sort(compareNames);
  return h("tr", { "data-clients": clients.length },
    h("th", { scope: "row" },
      h("strong", null, plural(clients.length, "client")),
      h("div", null, h("button.link", { "aria-expanded": String(expanded), onclick: toggle }, expanded ? "Hide the list" : "Show the list"))),
    h("td.state", null, badge(...states.ok)),
    cell("Role", "Client"),
    cell(dutiesLabel(cluster), dutiesOf(cluster, clients).duties),
    cell("Lag", lag(clients)),
    cell("Version", versions.join(", ") || unknown("unknown")),
    cluster.admin && h("td.action"));
}

function row(cluster, node) {
  const { legions, locks, duties } = dutiesOf(cluster, [node]);
  const state = cluster.downClients.includes(node.name) ? ["idle", "Down"] : (states[node.state] ?? ["idle", node.state]);
  const leads = node.raft_groups.filter((g) => g.leader && node.state !== "down").map((g) => g.group);
  return h("tr", { key: node.id, "data-node": node.name, "data-state": node.state, "data-draining": String(node.draining) },
    h("th", { scope: "row" },
      h("strong", null, node.name), node.self && [" ", tag("this node", "The node that serves this page")],
      h("div.muted.small", null, node.address)),
    h("td.state", null, badge(...state), node.draining && [" ", badge("idle", "Drained")]),
    cell("Role", capitalize(node.role), leads.length > 0 && h("div.muted.small", null, `Raft leader: ${leads.join(", ")}`)),
    cell(dutiesLabel(cluster), duties),
    cell("Lag", lag([node])),
    cell("Version", node.version || unknown("unknown")),
    cluster.admin && h("td.action", null, actionButton(cluster, {
      ...(node.draining ? undrain(node) : drain(cluster, node, legions, locks)),
      subject: node.name,
      unavailable: node.state === "down" && "The node is down.",
    })));
}

const unknown = (text) => h("span.muted", null, text);

// lag returns the largest lag of the replicas of the nodes that are up.
function lag(nodes) {
  const replicas = nodes.filter((n) => n.state !== "down").flatMap((n) => n.raft_groups);
  const known = replicas.map((g) => g.lag_entries ?? (g.leader ? 0 : null)).filter((n) => n !== null);
  return known.length > 0 ? plural(Math.max(...known), "entry", "entries") : unknown("unknown");
}

// isLastCandidate reports whether node can be lord of the legion, and no other member can.
function isLastCandidate(cluster, node, legion) {
  const { candidates = [] } = legion;
  const members = cluster.status.legions.find((l) => l.name === legion.name)?.members ?? [];
  return (legion.lord === node.name || candidates.includes(node.name)) &&
    candidates.every((name) => name === node.name) &&
    !members.some((m) => m.external && !m.arbiter); // uWSGI's members are not among the candidates
}

function drain(cluster, node, legions, locks) {
  const stopped = cluster.legions.filter((l) => isLastCandidate(cluster, node, l)).map((l) => l.name);
  const moved = legions.filter((name) => !stopped.includes(name));
  let handover = "";
  if (moved.length > 0) handover = `After its running cron jobs, ${node.name} stops the daemons of ${list(moved)}, and another member takes over if one can. `;
  else if (stopped.length === 0 && locks.length === 0) handover = `${node.name} is not lord of any legion, so no daemon moves. `;
  for (const lock of locks) {
    handover += `The holder of lock ${lock.name} stops, and ${lock.no_standby ? "no standby can take" : "a standby takes"} over. `;
  }
  return {
    name: "drain",
    label: "Drain",
    title: `Drain ${node.name}?`,
    warning: stopped.length > 0 &&
      `The daemons of ${stopped.length > 1 ? "legions" : "legion"} ${list(stopped)} will stop in the whole cluster. No other ` +
      "member can become lord: any others are drained, down, faulty or arbiters (members that only vote).",
    text: `${handover}${node.name} keeps running and voting, but takes no leadership until you undrain it, even after a restart.`,
    done: `${node.name} is drained.`,
    url: path`v1/members/${node.id}/drain`,
  };
}

function undrain(node) {
  return {
    name: "undrain",
    label: "Undrain",
    title: `Undrain ${node.name}?`,
    text: `${node.name} can become lord again. If it has the highest valor (election priority) in a legion, it may take over ` +
      "at once, which moves that legion's daemons.",
    done: `${node.name} can become lord again.`,
    url: path`v1/members/${node.id}/drain?off=1`,
  };
}
