// The health section: the state of the cluster, and each problem with its remedy.

import { h, patch } from "./dom.js";
import { age, capitalize, icon, list, plural, prose, tag } from "./ui.js";

const states = {
  healthy: { tone: "good", text: "All nodes are up, and none reports a problem." },
  degraded: { tone: "warn", text: "The cluster works, but needs attention." },
  unavailable: { tone: "bad", text: "The cluster has no quorum, or a legion provides no service." },
};

export function renderHealth(element, cluster) {
  const { health } = cluster.status;
  const { legions } = cluster;
  const { tone, text } = cluster.lost
    ? { tone: "idle", text: "The current state is unknown." }
    : (states[health.state] ?? states.degraded);
  // The problems are sorted by severity.
  const cause = !cluster.lost && health.state === "unavailable" && health.problems[0]?.cause;
  const up = health.nodes.filter((n) => n.state === "ok").length;
  patch(element, h(`div.card.health.${tone}`, { "data-health": health.state },
    h("div.summary", null,
      h("div.verdict", { role: "status" },
        icon(tone),
        h("div", null,
          h("h2", null, cluster.lost ? `Last seen ${health.state}` : capitalize(health.state)),
          h("p.muted", null, cause ? ["Cause: ", prose(cause)] : text))),
      h("dl.figures", null,
        figure("Nodes up", up, ` of ${health.nodes.length}`),
        legions.length > 0 && figure("Legions with a lord", legions.filter((l) => l.lord).length, ` of ${legions.length}`),
        figure("Failure tolerance", health.failure_tolerance, health.failure_tolerance === 1 ? " node" : " nodes",
          "How many more nodes can fail before a quorum is lost"))),
    health.problems.length > 0 &&
      h("ul.problems", { "aria-label": plural(health.problems.length, "problem") }, health.problems.map((p) => problem(p, cluster.now)))));
}

const figure = (label, value, unit, title) =>
  h("div", { title }, h("dt", null, label), h("dd", null, h("strong", null, value), unit));

function problem(p, now) {
  return h("li", { key: `${p.kind} ${p.node} ${p.subject}`, "data-problem": p.kind },
    icon((states[p.severity] ?? states.degraded).tone),
    h("div", null,
      h("p.cause", null, prose(p.cause)),
      h("p", null, h("span.muted", null, "Remedy: "), prose(p.remedy)),
      h("p.muted.small", null,
        tag(p.kind, "docs/troubleshooting.md has a section with this name"),
        ` ${capitalize(p.severity)} for `, age(now - Date.parse(p.since)),
        p.reported_by.length > 0 && ` · reported by ${list(p.reported_by)}`)));
}
