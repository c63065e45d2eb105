// Formats and small elements that the sections share.

import { h } from "./dom.js";

const exact = new Intl.NumberFormat("en");
const compact = new Intl.NumberFormat("en", { notation: "compact", maximumFractionDigits: 1 });
const names = new Intl.ListFormat("en");
const natural = new Intl.Collator("en", { numeric: true });
const clock = new Intl.DateTimeFormat("en", { timeStyle: "medium", hourCycle: "h23" });
const day = new Intl.DateTimeFormat("en", { month: "short", day: "numeric" });

export const number = (n) => exact.format(n);
export const shortNumber = (n) => compact.format(n >= 100 ? Math.round(n) : n);
export const list = (items) => names.format(items);
export const compareNames = natural.compare; // n2 before n10
export const plural = (n, one, many = `${one}s`) => `${number(n)} ${n === 1 ? one : many}`;
export const capitalize = (text) => text.charAt(0).toUpperCase() + text.slice(1);

// duration formats milliseconds in the largest unit that fits, with a no-break space.
export function duration(ms) {
  if (ms < 1000) return `${Math.max(1, Math.round(ms))}\u00a0ms`;
  if (ms < 10000) return `${number(Math.round(ms / 100) / 10)}\u00a0s`;
  return age(ms);
}

// age is like duration, but changes at most once per second.
export function age(ms) {
  const seconds = Math.max(0, Math.floor(ms / 1000));
  if (seconds < 60) return `${seconds}\u00a0s`;
  if (seconds < 3600) return `${Math.floor(seconds / 60)}\u00a0min`;
  if (seconds < 2 * 86400) return `${Math.floor(seconds / 3600)}\u00a0h`;
  return `${Math.floor(seconds / 86400)}\u00a0days`;
}

// time shows a time in the browser's time zone, with its date unless that is today.
export function time(value) {
  const date = new Date(value);
  const prefix = date.toDateString() === new Date().toDateString() ? "" : `${day.format(date)}, `;
  return h("time", { datetime: date.toISOString(), title: date.toISOString() }, prefix + clock.format(date));
}

// prose shows a message of the API, in which commands are in backquotes. It keeps the case of the first word, which
// may be the name of a node.
export const prose = (text) => text.split("`").map((part, i) => (i % 2 ? h("code", null, part) : part));

// Each tone has a shape of its own, so that no state is shown by color alone.
const circle = "M8 1.5a6.5 6.5 0 1 0 0 13 6.5 6.5 0 0 0 0-13z";
const shapes = {
  good: `${circle}M5.2 8.2l2 2 3.6-4`,
  warn: "M8 1.8 14.8 13.8H1.2zM8 6.3v3.2M8 11.6v.1",
  bad: "M5.3 1.5h5.4l3.8 3.8v5.4l-3.8 3.8H5.3l-3.8-3.8V5.3zM5.8 5.8l4.4 4.4M10.2 5.8l-4.4 4.4",
  idle: `${circle}M5.3 8h5.4`,
};

export const icon = (tone) => h(`svg.icon.${tone}`, { viewBox: "0 0 16 16", "aria-hidden": "true" }, h("path", { d: shapes[tone] }));
export const badge = (tone, text) => h(`span.badge.${tone}`, null, icon(tone), text);
export const tag = (text, title) => h("span.tag", { title }, text);
export const notice = (...content) => h("p.notice", null, icon("warn"), h("span", null, content));
export const hint = (...content) => h("p.muted.small", null, content);
export const loading = () => h("p.empty", null, "Loading…");

// empty explains a section without content, with a line of configuration that would fill it.
export const empty = (title, text, example) =>
  h("div.empty", null, h("strong", null, title), h("p", null, text), h("code", null, example));

// unformed replaces an empty section until there is a cluster, because its configuration may be complete.
export const unformed = (cluster) => Boolean(cluster.status.bootstrap_status) && h("p.empty", null, "Waiting for the cluster to form.");

// outdated marks the data of a source whose latest request failed. While the connection is lost, the banner does that.
export const outdated = (cluster, source) =>
  Boolean(cluster.errors[source]) && !cluster.lost && notice("This may be out of date. ", prose(cluster.errors[source]));

// missing names the nodes whose data a view lacks.
export const missing = (what, nodes = []) => nodes.length > 0 && notice(`No response from ${list(nodes)}, whose ${what} are not included.`);

const recentChanges = 3; // shown without opening the list
const listedChanges = 50;

// changes lists events, newest first. The function change describes one of them.
export function changes(cluster, events, change) {
  const items = events.slice(-listedChanges).reverse().map(change);
  const earlier = items.slice(recentChanges);
  return [
    items.length > 0 ? h("ol.changes", null, items.slice(0, recentChanges)) : hint(cluster.events ? "None recorded yet." : "Loading…"),
    earlier.length > 0 && h("details", null, h("summary", null, `${earlier.length} earlier`), h("ol.changes", null, earlier)),
    cluster.history?.stale && notice("This node has no quorum, so recent changes may be missing."),
    outdated(cluster, "events"),
  ];
}
