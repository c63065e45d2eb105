// The card of a required lock: its holder, its standbys and its recent changes.

import { actionButton } from "./actions.js";
import { h } from "./dom.js";
import { lastExit, stopLock } from "./tables.js";
import { age, badge, changes, hint, list, time } from "./ui.js";

export function lockCard(cluster, lock) {
  // The cluster records repeated acquisitions late, so the order of the history is not that of the epochs.
  const events = cluster.lockEvents.filter((e) => e.lock === lock.name)
    .sort((a, b) => a.epoch - b.epoch || isLoss(a) - isLoss(b));
  const standbys = (lock.waiting_nodes ?? []).filter((node) => node !== lock.holder);
  return h("article.card", { key: lock.name, "data-lock": lock.name },
    h("div.card-head", null,
      h("h3", null, h("bdi", null, lock.name)),
      h("p.muted.small", null, "Required lock"),
      h("div.actions", null, actionButton(cluster, { ...stopLock(lock), label: "Stop holder" }))),
    h("div.panes", null,
      h("div.pane", null,
        h("h4", null, "Holder"),
        holder(cluster, lock),
        h("h4", null, "Standbys"),
        h("p.standbys", null, standbys.length > 0 ? list(standbys) : badge(lock.problems.includes("lock-no-standby") ? "warn" : "idle", "None")),
        lock.last_exit && [h("h4", null, "Last holder"), h("div.lord", null, lastExit(cluster, lock.last_exit))]),
      h("div.pane", null,
        h("h4", null, "Changes of holder"),
        changes(cluster, events, change),
        events.at(-1)?.epoch < (lock.epoch || lock.last_exit?.epoch) && hint("Later changes can take a minute to appear."))));
}

function holder(cluster, lock) {
  return h("p.lord", null,
    lock.holder ? h("strong.lord-name", null, lock.holder) : badge("bad", "No holder"),
    Boolean(lock.holder) && h("span.muted", null,
      !lock.stale && ["for ", age(cluster.now - Date.parse(lock.since)), " · "],
      `epoch ${lock.epoch}`),
    lock.stale && badge("warn", "Last known"),
    lock.state === "stopping" && badge("warn", "Stopping"),
    lock.state === "min-hold" && badge("idle", "Minimum hold"),
    lock.state === "running" && lock.problems.includes("lock-not-held") && badge("bad", "Not renewing"),
    lock.problems.includes("lock-failing") && badge("bad", "Failing"));
}

const isLoss = (event) => event.kind === "lock-lost";

function change(event) {
  return h("li", { key: event.seq, "data-change": event.kind },
    time(event.time),
    h("div", null,
      h("p", null, h("strong", null, event.node), isLoss(event) ? " lost the lock" : " acquired the lock", event.count > 1 && ` ${event.count} times`),
      hint(`Epoch ${event.epoch}`, isLoss(event) && " · its lease was not renewed in time")));
}
