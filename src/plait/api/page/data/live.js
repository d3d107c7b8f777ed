// The rows of the topology, kept current by the server's events. In an outage the last rows stay.

import { useState } from "../vendor/hooks.js";
import { noAnswer, read, sleep, stream, useWhileVisible } from "./api.js";
import { keyOf } from "./cluster.js";

const FIRST_RETRY_MS = 250;
const LAST_RETRY_MS = 4000;
const KEPT_EVENTS = 500;

/** Return `rows` (null until loaded), the latest `events` (newest first), and the `outage`, if there is one. */
export function useLive(onExpired) {
  const [state, setState] = useState({ rows: null, events: [], outage: null });
  const [follower] = useState(() => new Follower(setState));
  useWhileVisible((signal) => follower.run(signal, onExpired), []);
  return state;
}

class Follower {
  #publish;
  #rows = null;
  #list = null;
  #revision = null;
  #events = [];
  #outage = null;
  #retryMs = FIRST_RETRY_MS;
  #frame = null;

  constructor(publish) {
    this.#publish = publish;
  }

  async run(signal, onExpired) {
    while (!signal.aborted) {
      const error = await this.#follow(signal).catch((error) => error);
      if (signal.aborted) return;
      if (error.status === 401) return onExpired();
      // The next server may have another store, where this revision means something else.
      this.#revision = null;
      this.#report("Not connected", error.status ? error : noAnswer());
      await sleep(this.#retryMs * (0.5 + Math.random()));
      this.#retryMs = Math.min(2 * this.#retryMs, LAST_RETRY_MS);
    }
  }

  async #follow(signal) {
    if (this.#revision === null) await this.#load(signal);
    for await (const [name, data] of stream(`events?after=${this.#revision}`, signal)) {
      this.#retryMs = FIRST_RETRY_MS;
      if (name === "reset") await this.#load(signal);
      else if (name === "changes" && data.revision > this.#revision) this.#apply(data);
      else if (name === "store") this.#report("The store is unavailable", data.reason && new Error(data.reason));
    }
  }

  async #load(signal) {
    const { revision, rows } = await read("topology", signal);
    this.#rows = new Map(rows.map((row) => [keyOf(row), row]));
    this.#apply({ revision, events: [] });
  }

  #apply({ revision, events }) {
    for (const { action, row } of events) {
      if (action === "deleted") this.#rows.delete(keyOf(row));
      else this.#rows.set(keyOf(row), row);
    }
    const arrived = events.map((event) => ({ ...event, time: Date.now() })).reverse();
    this.#events = arrived.concat(this.#events).slice(0, KEPT_EVENTS);
    this.#revision = revision;
    this.#list = null;
    this.#draw();
  }

  #report(title, error) {
    if (!error && !this.#outage) return;
    this.#outage = error && { title, error, since: this.#outage?.since ?? Date.now() };
    this.#draw();
  }

  /** Publish once for each frame of the screen, however many events arrive. */
  #draw() {
    this.#frame ??= requestAnimationFrame(() => {
      this.#frame = null;
      this.#list ??= this.#rows && [...this.#rows.values()];
      this.#publish({ rows: this.#list, events: this.#events, outage: this.#outage });
    });
  }
}
