// The sections that appear only if they have rows: cron jobs, locks, certificates and upstreams.

import { actionButton } from "./actions.js";
import { path } from "./api.js";
import { h, patch } from "./dom.js";
import { age, badge, capitalize, duration, hint, notice, number, outdated, prose, time } from "./ui.js";

const maxLocks = 50;

// table returns nothing without rows. A row is {name, detail, cells, action}; headings has the name's and those of the cells.
function table(headings, rows) {
  const heading = (text) => h("th", { scope: "col" }, text);
  return rows.length > 0 && h("div.card", null, h("table.rows", null,
    h("thead", null, h("tr", null, headings.map(heading), Boolean(rows[0].action) && heading(h("span.offscreen", null, "Action")))),
    h("tbody", null, rows.map(({ name, detail, cells, action }) => h("tr", { key: `${name} ${detail}`, "data-row": name },
      h("th", { scope: "row" }, h("strong", null, h("bdi", null, name)), Boolean(detail) && hint(detail)),
      cells.map((cell, i) => h("td", { "data-label": headings[i + 1] }, cell)),
      action && h("td.action", null, action))))));
}

const muted = (text) => h("span.muted", null, text);

// when shows a time, and how far it is from now.
function when(cluster, value) {
  if (!value) return muted("none");
  const left = Date.parse(value) - cluster.now;
  return [left > 0 ? `in ${age(left)}` : `${age(-left)} ago`, hint(time(value))];
}

export function renderCrons(element, cluster) {
  patch(element, table(["Job", "Last outcome", "Last run", "Next run"], cluster.status.crons.map((job) => ({
    name: job.name,
    detail: `${job.schedule} · ${job.legion ? `on the lord of ${job.legion}` : `on ${cluster.status.node}`}`,
    cells: [outcome(job.last_run), when(cluster, job.last_run?.started), nextRun(cluster, job)],
    action: actionButton(cluster, switchJob(job)),
  }))));
}

function outcome(run) {
  if (!run) return muted("Has not run yet");
  const tone = { succeeded: "good", failed: "bad", running: "idle" }[run.outcome] ?? "warn";
  const facts = [run.node && `on ${run.node}`, run.duration_ns > 0 && duration(run.duration_ns / 1e6), run.error || (run.exit_code > 0 && `exit code ${run.exit_code}`)];
  return [badge(tone, capitalize(run.outcome)), hint(facts.filter(Boolean).join(" · "))];
}

function nextRun(cluster, job) {
  if (job.disabled) return badge("idle", "Disabled");
  return cluster.isStopped(job.legion) ? badge("idle", "Legion stopped") : when(cluster, job.next_run);
}

function switchJob({ name, disabled }) {
  const verb = disabled ? "enable" : "disable";
  return {
    name: verb,
    label: capitalize(verb),
    subject: name,
    title: `${capitalize(verb)} ${name}?`,
    text: disabled
      ? "The job runs again, from its next scheduled time."
      : "No node starts the job on its schedule until you enable it, even after a restart. A run in progress continues.",
    done: `${name} is ${verb}d.`,
    url: path`v1/crons/${name}/${verb}`,
  };
}

export function renderLocks(element, cluster) {
  const { locks = [], stale } = cluster.locks ?? {};
  patch(element, locks.length > 0 && [
    outdated(cluster, "locks"),
    stale && notice("This node has no quorum, so the list may be out of date."),
    table(["Lock", "State", "Held on", "Waiting clients", "Last holder"], locks.toSorted(byUse).slice(0, maxLocks).map((lock) => ({
      name: lock.name,
      cells: [lockState(cluster, lock), lockHolder(lock), number(lock.waiters), lastExit(cluster, lock.last_exit)],
      action: actionButton(cluster, stopLock(lock)),
    }))),
    locks.length > maxLocks && hint(prose(`${number(locks.length - maxLocks)} more with no more waiting clients; \`cohort locks\` lists all.`)),
  ]);
}

const byUse = (a, b) => b.waiters - a.waiters || Boolean(b.holder) - Boolean(a.holder);

function lockState(cluster, { state, since, hold_until: until }) {
  if (state === "free") return badge("idle", "Free");
  if (until) return [badge("idle", "Minimum hold"), hint(`ends in ${age(Date.parse(until) - cluster.now)}`)];
  return [badge(state === "running" ? "good" : "warn", capitalize(state)), hint(`acquired ${age(cluster.now - Date.parse(since))} ago`)];
}

function lockHolder({ holder, epoch, state, uid, pid }) {
  if (!holder) return muted("none");
  return [holder, muted(` · epoch ${epoch}`), hint(pid && state !== "min-hold" ? `uid ${uid} · pid ${pid}` : `uid ${uid}`)];
}

export function lastExit(cluster, exit) {
  if (!exit) return muted("none");
  const exited = exit.reason === "exited";
  const failed = exit.killed || exit.reason === "lost" || (exited && exit.code !== 0);
  return [
    badge(failed ? "bad" : "idle", exited ? `Exit code ${exit.code}` : capitalize(exit.reason)),
    hint(`${exit.killed ? "SIGKILL " : ""}on ${exit.node} · ${age(cluster.now - Date.parse(exit.at))} ago`),
  ];
}

export function stopLock({ name, holder, epoch, state }) {
  return {
    name: "stop-lock",
    label: "Stop",
    subject: name,
    title: `Stop the holder of ${name}?`,
    text: state === "min-hold"
      ? "The program has already exited. Its minimum hold ends, so the job can run again at once."
      : `The program on ${holder} receives SIGTERM, and SIGKILL after its stop grace. The next waiting client then gets the lock.`,
    done: `The stop of ${name} has begun.`,
    url: "v1/locks/stop",
    body: { name, epoch },
    unavailable: holder ? null : "The lock has no holder.",
  };
}

export function renderCertificates(element, cluster) {
  const tones = { valid: "good", overdue: "warn" };
  patch(element, table(["Name", "State", "Expires", "Next order"], (cluster.status.certificates ?? []).map((c) => ({
    name: c.name,
    detail: c.issuer,
    cells: [
      [badge(tones[c.state] ?? "bad", capitalize(c.state)), Boolean(c.error) && hint(c.error)],
      when(cluster, c.not_after),
      when(cluster, c.retry_at ?? c.renew_at),
    ],
  }))));
}

export function renderUpstreams(element, cluster) {
  const { upstreams = [] } = cluster.status;
  patch(element, table(["Upstream", "State", "Responses", "Failures"],
    upstreams.map((u) => ({ name: u.address, cells: [upstreamState(u), number(u.responses), number(u.failed)] }))));
}

// The node does not probe an upstream, so only requests show its state.
function upstreamState(u) {
  if (!u.up || u.last_failed) return badge("bad", "Down");
  return u.responses > 0 ? badge("good", "Up") : badge("idle", "Not used yet");
}
