// Flows and edges as they add up, in bounded memory. A flow joins two addresses, and an edge two boxes of the graph;
// both have one protocol, port and verdict. An entry is its latest sample, with the sums of all its samples.

const MAX_FLOWS = 5000;
const MAX_EDGES = 2000;
const MAX_CAUSES = 4;
const KEPT_WHEN_FULL = 0.9;

export class Traffic {
  flows = new Tally(MAX_FLOWS);
  edges = new Tally(MAX_EDGES);

  /** Add a sample whose `from` and `to` are boxes. */
  add(sample) {
    const { source, destination, from, to, protocol, verdict } = sample;
    const ends = [source.address, destination.address, destination.domain, protocol, destination.port];
    const edge = [verdict, from.key, to.key, protocol, destination.port].join(" ");
    this.edges.add(edge, sample);
    this.flows.add([verdict, ...ends].join(" "), { ...sample, edge });
    const key = ["drop", ...ends].join(" ");
    const dropped = verdict === "allow" && sample.is_final && this.flows.get(key);
    if (dropped && !dropped.allowedAt) {
      this.flows.markAllowed(key, sample.time);
      this.edges.markAllowed(dropped.edge, sample.time);
    }
  }
}

/** Entries by key, in the order of their first samples. An entry is replaced, never changed. */
class Tally {
  #entries = new Map();
  #limit;
  forgotten = 0;

  constructor(limit) {
    this.#limit = limit;
  }

  get(key) {
    return this.#entries.get(key);
  }

  /** Return the entries that have a final verdict: the sender's rules alone do not allow a connection. */
  list() {
    return [...this.#entries.values()].filter((entry) => entry.count > 0);
  }

  add(key, sample) {
    const before = this.#entries.get(key) ?? { count: 0, causes: [] };
    const { text, reason, direction, group, rule } = sample;
    const causes = before.causes.some((each) => each.text === text)
      ? before.causes
      : [...before.causes, { text, reason, direction, group, rule }].slice(-MAX_CAUSES);
    const latest = sample.is_final || !before.count ? sample : before;
    const count = before.count + (sample.is_final ? sample.packets : 0);
    this.#entries.set(key, { ...latest, key, count, causes, seenAt: Date.now() });
    if (this.#entries.size > this.#limit) this.#forget();
  }

  /** Note that a dropped connection has passed since. The next drop takes that back. */
  markAllowed(key, time) {
    if (this.#entries.has(key)) this.#entries.set(key, { ...this.#entries.get(key), allowedAt: time });
  }

  /** Forget the oldest entries of the senders that have the most, so that a port scan displaces only itself. */
  #forget() {
    const newestFirst = [...this.#entries.values()].reverse().sort((one, other) => other.seenAt - one.seenAt);
    const bySender = Map.groupBy(newestFirst, (entry) => `${entry.verdict} ${entry.from.key}`);
    const ranked = [...bySender.values()].flatMap((own) => own.map((entry, rank) => ({ entry, rank })));
    ranked.sort((one, other) => one.rank - other.rank || other.entry.seenAt - one.entry.seenAt);
    for (const { entry } of ranked.slice(KEPT_WHEN_FULL * this.#limit)) {
      this.#entries.delete(entry.key);
      this.forgotten += 1;
    }
  }
}

/** Return "tcp 443", "icmp", or "DNS query". */
export function serviceOf({ protocol, destination, reason }) {
  return reason === "name_refused" ? "DNS query" : `${protocol} ${destination.port ?? ""}`.trim();
}

/** Return the name of a flow's end: that of its endpoint, its DNS name, or its address. */
export const nameOf = (end) => end.container ?? end.name ?? end.domain ?? end.address;

export const isDropped = (entry) => entry.verdict === "drop" && !entry.allowedAt;
