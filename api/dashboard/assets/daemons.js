// The daemons section: where each daemon runs, its state and its latest output.

import { actionButton } from "./actions.js";
import { path } from "./api.js";
import { h, hasSelection, patch } from "./dom.js";
import { maintenanceButton } from "./legions.js";
import { age, badge, capitalize, empty, hint, list, loading, missing, notice, outdated, plural, prose, time, unformed } from "./ui.js";

const colorCodes = /\x1b\[[0-9;]*m/g;

const scrollSlack = 8; // pixels

// followed has, for each output element, its lines and its scroll position when it last followed new output.
const followed = new WeakMap();

// isPaused reports whether the user has scrolled up in an output or has selected text in it. Being above the end is not
// enough, because a narrower window has the same effect.
function isPaused(output) {
  const end = Math.min(followed.get(output).scrollTop, output.scrollHeight - output.clientHeight);
  return output.scrollTop < end - scrollSlack || hasSelection(output);
}

export function renderDaemons(element, cluster) {
  const daemons = [...(cluster.daemons?.values() ?? [])].sort((a, b) => a.name.localeCompare(b.name));
  const outputs = () => [...element.querySelectorAll(".output")];
  const paused = new Map(outputs().filter(isPaused).map((o) => [o.dataset.name, followed.get(o).lines]));
  const lines = (name) => paused.get(name) ?? cluster.output.get(name);

  // The API lists no daemons for a legion that was already stopped when the page opened.
  const unlisted = cluster.legions.filter((l) => l.stopped && !daemons.some((d) => d.legion === l.name));

  patch(element,
    outdated(cluster, "daemons"),
    missing("daemons", cluster.withoutDownClients(cluster.unreachable)),
    daemons.map((d) => card(cluster, d, lines(d.name), paused.has(d.name))),
    unlisted.map(({ name }) => h("div.card.card-head", { key: name, "data-stopped-legion": name },
      h("p", null, badge("idle", "Stopped"), ` Any daemons of legion ${name} are stopped with it.`),
      maintenanceButton(cluster, name, "start", "Start legion"))),
    daemons.length > 0 && !cluster.admin && hint("The output of daemons can contain secrets, so it needs an admin token."),
    daemons.length + unlisted.length === 0 && (cluster.daemons
      ? unformed(cluster) || empty("No daemons are running", "To run a program on exactly one node, attach it to a legion:", "legion-attach-daemon = web ./scheduler")
      : loading()));

  for (const output of outputs()) {
    const { name } = output.dataset;
    if (paused.has(name) || (followed.has(output) && followed.get(output).lines === lines(name))) continue;
    output.scrollTop = output.scrollHeight;
    followed.set(output, { lines: lines(name), scrollTop: output.scrollTop });
  }
}

function card(cluster, daemon, lines, paused) {
  const command = daemon.instances[0]?.command;
  const stopped = cluster.isStopped(daemon.legion);
  return h("article.card", { key: daemon.name, "data-daemon": daemon.name },
    h("div.card-head", null,
      h("h3", null, daemon.name),
      h("p.muted.small", null, daemon.legion ? `on the lord of ${daemon.legion}` : "on each node that configures it"),
      h("div.actions", null,
        actionButton(cluster, restart(cluster, daemon)),
        Boolean(daemon.legion) && maintenanceButton(cluster, daemon.legion, stopped ? "start" : "stop", stopped ? "Start legion" : "Stop legion"))),
    h("div.panes", null,
      h("div.pane", null,
        h("h4", null, "State"),
        daemon.instances.length > 0
          ? h("ul.instances", null, daemon.instances.map((d) => instance(d, cluster.now)))
          : h("p", null, stopped ? badge("idle", "Stopped") : badge("bad", "Not running"),
            h("span.muted", null, stopped ? ` with legion ${daemon.legion}` : " on any node that responds")),
        isolation(cluster, daemon),
        Boolean(command) && h("p.command", null, h("code", null, command))),
      cluster.admin && h("div.pane", null,
        h("h4", null, "Latest output", paused && h("span.muted", null, " · paused while you scroll or select")),
        output(daemon.name, lines),
        outdated(cluster, "output"))));
}

function state(d) {
  if (d.state === "running" && d.health === "unhealthy") return badge("bad", "Unhealthy");
  if (d.state === "running" && d.health === "starting") return badge("idle", "Starting");
  if (d.state === "backoff") return badge("warn", "Waiting to restart");
  return badge({ running: "good", failed: "bad" }[d.state] ?? "idle", capitalize(d.state));
}

function instance(d, now) {
  const facts = [d.pid && `pid ${d.pid}`, plural(d.restarts, "restart"), d.last_exit && `last exit: ${d.last_exit}`, d.isolated && "isolated"];
  return h("li", { key: d.node, "data-instance": d.node, "data-state": d.state, "data-pid": d.pid, "data-restarts": d.restarts },
    h("p", null, state(d), " on ", h("strong", null, d.node), h("span.muted", null, " for ", age(now - Date.parse(d.since)))),
    hint(facts.filter(Boolean).join(" · ")),
    Boolean(d.health_error) && notice(d.health_error));
}

// isolation warns about a legion's daemon that runs outside a PID namespace.
function isolation(cluster, daemon) {
  const text = cluster.legions.find((l) => l.name === daemon.legion)?.notice;
  return Boolean(text) && notice(prose(capitalize(text)));
}

function output(name, lines) {
  return h("div.output", { "data-name": name, tabindex: 0, role: "region", "aria-label": `Latest output of ${name}` },
    lines?.length > 0
      ? lines.map((line) => h("div.line", { key: `${line.node} ${line.time}` },
        h("span.muted", null, time(line.time), " ", line.node, " "),
        h("bdi", null, line.text.replace(colorCodes, ""))))
      : h("span.muted", null, lines ? "No output yet." : "Loading…"));
}

function restart(cluster, daemon) {
  const others = [...cluster.daemons.values()].filter((d) => d !== daemon && d.instances[0]?.group === daemon.name);
  const nodes = daemon.instances.map((d) => d.node);
  return {
    name: "restart",
    label: "Restart",
    subject: daemon.name,
    title: `Restart ${list([daemon, ...others].map((d) => d.name))}?`,
    text: `The process on ${list(nodes)} is stopped and started again${nodes.length > 1 ? ", one node at a time" : ""}. ` +
      `Work in progress may be interrupted.${daemon.legion ? ` The lord of ${daemon.legion} stays the same.` : ""}`,
    done: `${daemon.name} was restarted.`,
    waiting: "Waiting until each new process has been healthy for 10 seconds. Keep this page open, or no further process is restarted.",
    remarks: ({ notices = [], unreachable }) => [
      ...notices.map((n) => `Warning: ${n.message}.`),
      ...unreachable.map((u) => `${u.node} is unreachable.`),
    ],
    url: path`v1/daemons/${daemon.name}/restart`,
    unavailable: nodes.length === 0 && "The daemon is not running.",
  };
}
