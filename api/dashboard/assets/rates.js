// Derives requests per second from the cumulative counts of each node.

const maxAge = 300000; // of a sample
const maxInterval = 5000; // a longer time between two responses, as in a hidden tab, leaves a gap in the chart

export class Rates {
  // samples has a list of {start, end, admitted, refused} by limit name: the rates between two responses.
  samples = new Map();
  unreachable = []; // names of the nodes whose counts are missing
  time = 0; // of the latest response, on a monotonic clock in milliseconds
  #previous = new Map(); // counts by node and limit

  // add takes a response of /v1/limits/counts.
  add(response, time) {
    const counts = new Map();
    const current = new Map();
    const samples = new Map();
    const seconds = (time - this.time) / 1000;
    for (const node of response.nodes) {
      for (const limit of node.limits) {
        const id = `${node.id} ${limit.name}`;
        counts.set(id, limit);
        samples.set(limit.name, (this.samples.get(limit.name) ?? []).filter((s) => time - s.start <= maxAge));
        // A node that has just returned has no baseline, and one that has restarted counts from zero again.
        const old = this.#previous.get(id);
        if (!old || limit.allowed < old.allowed || limit.refused < old.refused || time - this.time > maxInterval) continue;
        const sample = current.get(limit.name) ?? { start: this.time, end: time, admitted: 0, refused: 0 };
        sample.admitted += (limit.allowed - old.allowed) / seconds;
        sample.refused += (limit.refused - old.refused) / seconds;
        current.set(limit.name, sample);
      }
    }
    for (const [name, sample] of current) samples.get(name).push(sample);
    this.samples = samples;
    this.unreachable = response.unreachable;
    this.time = time;
    this.#previous = counts;
  }

  // recent returns the mean of a series, "admitted" or "refused", over the last seconds, or null if it is unknown.
  recent(name, series) {
    const samples = (this.samples.get(name) ?? []).filter((s) => this.time - s.end < maxInterval);
    const sum = (f) => samples.reduce((total, s) => total + f(s) * (s.end - s.start), 0);
    return samples.length ? sum((s) => s[series]) / sum(() => 1) : null;
  }
}
