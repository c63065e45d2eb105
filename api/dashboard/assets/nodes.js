// The nodes section: a table with the state, role, lag and version of each node.

import { actionButton } from "./actions.js";
import { path } from "./api.js";
import { h, patch } from "./dom.js";
import { badge, capitalize, list, plural, tag } from "./ui.js";

const states = { ok: ["good", "Up"], faulty: ["warn", "Faulty"], down: ["bad", "Down"] };
const lagHelp = "Entries of the Raft leader's log that the node lacks";

export function renderNodes(element, cluster) {
  const heading = (text, title) => h("th", { scope: "col", title }, text);
  patch(element, h("div.card", null, h("table.nodes", null,
    h("thead", null, h("tr", null,
      heading("Node"), heading("State"), heading("Role"), heading(dutiesLabel(cluster)), heading("Lag", lagHelp), heading("Version"),
      cluster.admin && heading(h("span.offscreen", null, "Action")))),
    h("tbody", null, cluster.status.health.nodes.map((node) => row(cluster, node))))));
}

const dutiesLabel = (cluster) => (cluster.requiredLocks.length > 0 ? "Lord or holder of" : "Lord of");

function row(cluster, node) {
  const cell = (label, ...content) => h("td", { "data-label": label }, content);
  const legions = cluster.legions.filter((l) => l.lord === node.name).map((l) => l.name);
  const locks = cluster.requiredLocks.filter((l) => l.holder === node.name);
  const duties = [...legions, ...locks.map((l) => `lock ${l.name}${l.stale ? " (last known)" : ""}`)];
  const leads = node.raft_groups.filter((g) => g.leader && node.state !== "down").map((g) => g.group);
  return h("tr", { key: node.id, "data-node": node.name, "data-state": node.state, "data-draining": String(node.draining) },
    h("th", { scope: "row" },
      h("strong", null, node.name), node.self && [" ", tag("this node", "The node that serves this page")],
      h("div.muted.small", null, node.address)),
    h("td.state", null, badge(...(states[node.state] ?? ["idle", node.state])), node.draining && [" ", badge("idle", "Drained")]),
    cell("Role", capitalize(node.role), leads.length > 0 && h("div.muted.small", null, `Raft leader: ${leads.join(", ")}`)),
    cell(dutiesLabel(cluster), duties.length > 0 ? duties.join(", ") : unknown("none")),
    cell("Lag", lag(node)),
    cell("Version", node.version || unknown("unknown")),
    cluster.admin && h("td.action", null, actionButton(cluster, {
      ...(node.draining ? undrain(node) : drain(cluster, node, legions, locks)),
      subject: node.name,
      unavailable: node.state === "down" && "The node is down.",
    })));
}

const unknown = (text) => h("span.muted", null, text);

// lag returns the largest lag of the node's replicas.
function lag(node) {
  const known = node.raft_groups.map((g) => g.lag_entries ?? (g.leader ? 0 : null)).filter((n) => n !== null);
  return known.length > 0 && node.state !== "down" ? plural(Math.max(...known), "entry", "entries") : unknown("unknown");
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
  if (moved.length > 0) handover = `${node.name} stops the daemons of ${list(moved)}, and another member takes over if one can. `;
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
