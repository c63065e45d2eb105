// Holds what the page knows about the cluster, and keeps it current.

import { APIError, now, path } from "./api.js";
import { Rates } from "./rates.js";

const statusTimeout = 3000; // the node responds from memory, so a longer wait means that the connection is lost
const maxEvents = 500; // as many lord changes as the cluster retains
const maxLockEvents = 150; // likewise for the events of locks
const outputLines = 50;
const topKeys = 5;
const offscreenLimits = 5; // how many limits outside the window have their top keys refreshed in one round
const pausePerLimit = 1; // milliseconds that each limit adds to the pause between two requests
const maxSlowdown = 1000;
const handoverTime = 10000; // how long a daemon may be missing from a healthy cluster before it counts as removed

export class Cluster {
  status = null; // the response of /v1/status
  updated = 0; // when status arrived
  events = null; // the lord changes, oldest first
  lockEvents = []; // the acquisitions and losses of locks, oldest first
  history = null; // the latest response of /v1/events
  daemons = null; // by name: {name, legion, instances, seen}
  unreachable = []; // names of the nodes whose daemons are missing
  output = new Map(); // lines by daemon name
  top = new Map(); // the response of /v1/limits/top by limit name, least recently loaded first
  searches = new Map(); // by limit name: {key, state, matches, error}
  locks = null; // the response of /v1/locks
  rates = new Rates();
  errors = {}; // by source: why its latest request failed

  constructor(client, scope) {
    this.client = client;
    this.scope = scope;
  }

  get managesLimits() {
    return this.admin || this.scope === "limits";
  }

  get admin() {
    return this.scope === "admin";
  }

  get lost() {
    return Boolean(this.errors.status);
  }

  // now returns the time that the data describes. It stops while the connection is lost.
  get now() {
    return this.lost ? this.updated : now();
  }

  // legions returns all legions. The node's own view of a legion is up to a second newer than the health report.
  get legions() {
    return this.status.health.legions.map((legion) => {
      const own = this.status.legions.find((l) => l.name === legion.name);
      if (!own || own.epoch < legion.epoch) return legion;
      const { lord, epoch, reason, unhealthy, postponed, warning } = own;
      const moves = own.members.filter((m) => m.awaits_move).map((m) => `${m.node} cannot become lord yet: ${m.awaits_move}`);
      return { ...legion, lord, epoch, reason, unhealthy, postponed, warning, moves };
    });
  }

  // requiredLocks returns the locks in lock-required, each with the kinds of its problems.
  get requiredLocks() {
    const { locks = [], stale } = this.status?.locks ?? {};
    return locks.filter((lock) => lock.required).map((lock) => {
      const problems = this.status.health.problems.filter((p) => p.kind.startsWith("lock-") && p.subject === lock.name);
      return { ...lock, stale, problems: problems.map((p) => p.kind) };
    });
  }

  // downClients returns the names of the clients that are down without being a problem, as after a scale-in.
  get downClients() {
    const { nodes } = this.status.health;
    return nodes.filter((n) => n.role === "client" && n.state === "down" && !this.hasProblem(n)).map((n) => n.name);
  }

  hasProblem(node) {
    return this.status.health.problems.some((p) => p.node === node.name);
  }

  // withoutDownClients omits the downClients from a list of names.
  withoutDownClients(names) {
    const down = this.downClients;
    return names.filter((name) => !down.includes(name));
  }

  isStopped(legion) {
    return Boolean(this.status?.health.legions.some((l) => l.name === legion && l.stopped));
  }

  // watch polls until the client is closed. Each source has a loop of its own, so that a slow one delays no other, and
  // at most one request in flight, because a browser opens only six connections to a server.
  watch({ onChange, onRevoked, onNewScope, limitsOnScreen }) {
    // The responses for the status and the counts grow with the number of limits, and so does the time to draw the page.
    const slowdown = () => Math.min(pausePerLimit * (this.status?.limits.length ?? 0), maxSlowdown);
    const source = (name, pause, load) =>
      this.client.poll(() => pause + slowdown(), async () => {
        let error;
        try {
          await load();
        } catch (e) {
          if (!(e instanceof APIError)) reportError(e);
          error = e;
        }
        if (this.client.closed) return;
        this.errors[name] = error?.message;
        if (error?.status === 401) return onRevoked();
        onChange();
        if (error?.status === 403 && (await this.#scopeChanged())) onNewScope();
      });
    source("status", 500, () => this.#loadStatus());
    source("events", 1000, () => this.#loadEvents());
    source("counts", 1000, () => this.#loadCounts());
    source("locks", 2000, async () => (this.locks = await this.client.get("v1/locks")));
    source("daemons", 1000, () => this.#loadDaemons());
    if (this.admin) {
      source("output", 1500, () => this.#loadEach(this.daemons?.keys() ?? [], (name) => this.#loadOutput(name)));
    }
    if (this.managesLimits) {
      source("top", 1500, () => this.#loadEach(this.#dueLimits(limitsOnScreen()), (name) => this.#loadTop(name)));
      source("search", 1500, () => this.#loadEach([...this.searches].filter(([, s]) => s.key && !s.invalid), ([name, s]) => this.#loadKey(name, s)));
    }
  }

  // search looks up a key of a limit, and keeps the result current. An empty key ends the search.
  search(name, key) {
    this.searches.delete(name);
    if (!key.key && !key.id) return;
    this.searches.set(name, { key });
    this.#loadKey(name, this.searches.get(name));
  }

  // searchLabel finds the keys whose label contains a text. It is not repeated, because the node reads all labels for it.
  // A single match is kept current like the result of search.
  async searchLabel(name, label) {
    this.searches.delete(name);
    if (!label) return;
    const search = {};
    this.searches.set(name, search);
    try {
      const { keys } = await this.client.get(path`v1/limits/${name}/keys?label=${label}`);
      Object.assign(search, keys.length === 1 ? { key: { id: keys[0].id }, state: keys[0] } : { matches: keys });
    } catch (error) {
      search.error = error.message;
    }
  }

  async #loadKey(name, search) {
    try {
      Object.assign(search, { state: await this.client.query(path`v1/limits/${name}/show`, search.key), error: null });
    } catch (error) {
      Object.assign(search, { error: error.message, invalid: error.status === 400 });
    }
  }

  async #loadCounts() {
    const time = performance.now();
    const [counts, history] = await Promise.all([
      this.client.get("v1/limits/counts"),
      this.rates.needsHistory(time) && this.client.get("v1/limits/history"),
    ]);
    if (history) this.rates.restore(history, time);
    this.rates.add(counts, time);
  }

  // scopeChanged reports whether a reload has given the token another scope.
  async #scopeChanged() {
    const token = await this.client.get("v1/token").catch(() => null);
    return token !== null && token.scope !== this.scope && !this.client.closed;
  }

  async #loadStatus() {
    this.status = await this.client.get("v1/status", statusTimeout);
    this.updated = now();
  }

  async #loadEvents() {
    // After a failure, the history is read again: the cluster may have been restored from a backup.
    const after = this.errors.events ? 0 : (this.history?.cursor ?? 0);
    this.history = await this.client.get(path`v1/events?after=${after}`);
    const changes = this.history.events.filter((e) => ["lord-changed", "no-lord", "external-lord"].includes(e.kind));
    this.events = [...(after ? this.events : []), ...changes].slice(-maxEvents);

    // Each required lock has a limit of its own, so that a busy lock does not displace the events of another.
    const all = [...(after ? this.lockEvents : []), ...this.history.events.filter((e) => e.lock)];
    const required = this.requiredLocks.flatMap(({ name }) => all.filter((e) => e.lock === name).slice(-maxLockEvents));
    const kept = new Set([...required, ...all.slice(-maxLockEvents)]);
    this.lockEvents = all.filter((e) => kept.has(e));
  }

  async #loadDaemons() {
    const list = await this.client.get("v1/daemons");
    const daemons = new Map();
    // The list lacks a daemon that runs nowhere, which is when its last output matters most.
    for (const d of this.daemons?.values() ?? []) {
      if (this.isStopped(d.legion)) d.seen = now();
      if (this.status?.health.state !== "healthy" || now() - d.seen < handoverTime) daemons.set(d.name, { ...d, instances: [] });
    }
    for (const d of list.daemons) {
      const instances = [...(daemons.get(d.name)?.instances ?? []), d];
      daemons.set(d.name, { name: d.name, legion: d.legion, instances, seen: now() });
    }
    this.daemons = daemons;
    this.unreachable = [...list.unreachable, ...(list.skipped ?? [])].map((u) => u.node);
  }

  // loadEach loads one item after the other. It skips an item that a reload has just removed.
  async #loadEach(items, load) {
    for (const item of items) {
      if (this.client.closed) return;
      await load(item).catch((e) => {
        if (e.status !== 404) throw e;
      });
    }
  }

  async #loadOutput(name) {
    const logs = await this.client.get(path`v1/daemons/${name}/logs?n=${outputLines}`);
    // Keep the last lines of a node that has just failed.
    const failed = [...logs.unreachable, ...(logs.skipped ?? [])];
    const kept = (this.output.get(name) ?? []).filter((line) => failed.some((u) => u.node === line.node));
    const lines = [...kept, ...logs.lines].sort((a, b) => Date.parse(a.time) - Date.parse(b.time));
    this.output.set(name, lines.slice(-outputLines));
  }

  // dueLimits returns the names of the limits whose top keys to load now. Each costs a request to every node, so those that are
  // not on the screen take turns once they have been loaded.
  #dueLimits(onScreen) {
    const defined = new Set(this.status?.limits.map(({ name }) => name));
    const missing = [...defined].filter((name) => !this.top.has(name));
    const oldest = [...this.top.keys()].filter((name) => defined.has(name) && !onScreen.includes(name)).slice(0, offscreenLimits);
    return new Set([...onScreen.filter((name) => defined.has(name)), ...missing, ...oldest]);
  }

  async #loadTop(name) {
    const top = await this.client.get(path`v1/limits/top?limit=${name}&n=${topKeys}`);
    this.top.delete(name);
    this.top.set(name, top);
  }
}
