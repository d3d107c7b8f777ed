// The observation behind the traffic view. It begins with the view, and outlasts it for a while, because an operator
// changes to another tab to cause the traffic.

import { useEffect, useLayoutEffect, useMemo, useState } from "../vendor/hooks.js";
import { noAnswer, projectPath, sleep, stream, useWhileVisible } from "./api.js";
import { Boxes } from "./boxes.js";
import { Traffic } from "./tally.js";

const UNSEEN_MS = 15 * 60_000;
const DRAW_MS = 1000;
const RETRY_MS = 4000;

// A browser has only six connections for all tabs of a server, so unseen tabs stop for one that begins.
const tabs = new BroadcastChannel("traffic");

/** Return the watcher of a project, which runs once it `isShown`; null without a project. */
export function useWatcher(project, cluster, isShown) {
  const watcher = useMemo(() => (project ? new Watcher(project, cluster) : null), [project]);
  useLayoutEffect(() => void watcher?.setCluster(cluster), [watcher, cluster]);
  useWhileVisible((signal) => isShown && watcher?.showUntil(signal), [watcher, isShown]);
  useEffect(() => () => watcher?.stop(), [watcher]);
  return watcher;
}

/** Return the watcher's state: a new one each second, or the same while `isPaused`. */
export function useSnapshot(watcher, isPaused) {
  const [snapshot, setSnapshot] = useState(() => watcher.snapshot());
  const refresh = () => setSnapshot(watcher.snapshot());
  useWhileVisible(
    async (signal) => {
      while (!signal.aborted && !isPaused) {
        refresh();
        await sleep(DRAW_MS);
      }
    },
    [watcher, isPaused],
  );
  return [snapshot, refresh];
}

class Watcher {
  #cluster;
  #running = null;
  #unseen = null;
  #nodes = [];
  #boxes;
  #traffic;
  #hosts = null;
  #error = null;
  #began;
  #watched;
  #drops;
  #saturated;

  constructor(project, cluster) {
    this.project = project;
    this.#cluster = cluster;
    this.clear();
  }

  /** Forget all traffic, and the places of the graph. */
  clear() {
    this.#traffic = new Traffic();
    this.#began = Date.now();
    this.#watched = { ms: 0, since: this.#hosts && Date.now() };
    this.#drops = { unsampled: 0, last: this.#drops?.last ?? 0, incomplete: [] };
    this.#saturated = new Set();
    this.layouts = new Map();
  }

  setCluster(cluster) {
    this.#cluster = cluster;
    this.#boxes = null;
  }

  showUntil(signal) {
    this.#unseen?.abort();
    if (!this.#running) this.#run((this.#running = new AbortController()).signal);
    signal.addEventListener("abort", () => {
      const unseen = (this.#unseen = new AbortController()).signal;
      const timer = setTimeout(() => this.stop(), UNSEEN_MS);
      unseen.addEventListener("abort", () => clearTimeout(timer));
      tabs.addEventListener("message", () => this.stop(), { signal: unseen });
    });
  }

  stop() {
    this.#unseen?.abort();
    this.#running?.abort();
    this.#running = null;
    this.#interrupt();
  }

  snapshot() {
    const { flows, edges } = this.#traffic;
    const { ms, since } = this.#watched;
    const watchedMs = ms + (since ? Date.now() - since : 0);
    return {
      time: Date.now(),
      flows: flows.list(),
      edges: edges.list(),
      forgotten: flows.forgotten,
      boxes: this.#currentBoxes(),
      hosts: this.#hosts,
      error: this.#error,
      unsampled: Math.max(0, this.#drops.unsampled),
      saturated: [...this.#saturated],
      incomplete: this.#drops.incomplete,
      watchedMs,
      unwatchedMs: Date.now() - this.#began - watchedMs,
    };
  }

  #currentBoxes() {
    return (this.#boxes ??= new Boxes(this.#cluster, this.project, this.#nodes));
  }

  async #run(stopped) {
    if (!this.#watched.ms) this.#began = Date.now();
    tabs.postMessage(null);
    while (!stopped.aborted) {
      const error = await this.#follow(stopped).catch((error) => error);
      if (stopped.aborted) return;
      this.#interrupt();
      this.#error = error.status ? error : noAnswer();
      await sleep(RETRY_MS);
    }
  }

  async #follow(signal) {
    for await (const [, row] of stream(projectPath(this.project, "traffic", { follow: true }), signal)) this.#take(row);
  }

  #take(row) {
    if (row.type === "flows") {
      for (const sample of row.flows) this.#traffic.add(this.#currentBoxes().between(sample));
      for (const host of row.saturated) this.#saturated.add(host);
    } else if (row.type === "nodes") {
      [this.#nodes, this.#boxes] = [row.nodes, null];
    } else if (row.type === "hosts") {
      [this.#hosts, this.#error] = [row, null];
      this.#watched.since ??= Date.now();
    } else if (row.type === "drops") {
      // Each observation counts from zero.
      const last = row.total - row.shown;
      const incomplete = [...new Set([...this.#drops.incomplete, ...row.incomplete])];
      this.#drops = { unsampled: this.#drops.unsampled + last - this.#drops.last, last, incomplete };
    }
  }

  #interrupt() {
    const { ms, since } = this.#watched;
    this.#watched = { ms: ms + (since ? Date.now() - since : 0), since: null };
    this.#hosts = null;
    this.#drops.last = 0;
  }
}
