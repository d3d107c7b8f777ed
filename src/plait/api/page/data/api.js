// Requests to the API. Paths are relative, so that a proxy may serve the web UI below any prefix.

import { useEffect, useLayoutEffect, useRef, useState } from "../vendor/hooks.js";

const REFRESH_PAUSE_MS = 1000;
export const RETRY_MS = 4000;
const SILENCE_MS = 40_000; // Each stream has a keepalive every 15 s.
const TRANSIENT = [0, 429, 502, 503, 504];

/** A refusal by the server (RFC 9457), or with status 0 the lack of an answer. */
class Problem extends Error {
  constructor(status, { detail = `the server answers with status ${status}` }) {
    super(detail);
    this.status = status;
  }
}

export const noAnswer = () => new Problem(0, { detail: "the server does not answer" });

/** Whether the same request may succeed later. */
export const isTransient = (error) => TRANSIENT.includes(error?.status);

export function projectPath(project, resource, query = {}) {
  const fields = Object.entries(query).filter(([, value]) => value);
  return `projects/${encodeURIComponent(project)}/${resource}?${new URLSearchParams(fields)}`;
}

export async function request(path, options) {
  const response = await fetch(`api/v1/${path}`, options).catch(() => Promise.reject(noAnswer()));
  if (!response.ok) throw new Problem(response.status, await response.json().catch(() => ({})));
  return response;
}

async function readWithWarnings(path, signal) {
  const response = await request(path, { signal: AbortSignal.any([signal ?? [], AbortSignal.timeout(SILENCE_MS)].flat()) });
  const value = await response.json().catch(() => Promise.reject(noAnswer()));
  // A browser joins repeated headers with commas, so they stay one text.
  return { value, warning: response.headers.get("Plait-Warning") };
}

export const read = async (path, signal) => (await readWithWarnings(path, signal)).value;

/** Yield server-sent events as [name, data], until the server is silent. EventSource would hide the reason of a refusal. */
export async function* stream(path, stopped) {
  const connection = new AbortController();
  const signal = AbortSignal.any([stopped, connection.signal]);
  function watched(answer) {
    const watchdog = setTimeout(() => connection.abort(), SILENCE_MS);
    return answer.finally(() => clearTimeout(watchdog));
  }
  try {
    const response = await watched(request(path, { signal, headers: { Accept: "text/event-stream" } }));
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    let rest = "";
    for (;;) {
      const { done, value } = await watched(reader.read()).catch(() => ({ done: true }));
      if (done) throw noAnswer();
      const frames = (rest + value).split("\n\n");
      rest = frames.pop();
      for (const lines of frames.map((frame) => frame.split("\n"))) {
        const field = (name) => lines.find((line) => line.startsWith(`${name}: `))?.slice(name.length + 2);
        const data = JSON.parse(field("data") ?? "null");
        if (field("event") === "problem") throw new Problem(data.status, data);
        if (data) yield [field("event"), data];
      }
    }
  } finally {
    connection.abort();
  }
}

export const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

/** Run `work(signal)` while the tab is visible: a browser has only six connections for all tabs of a server. */
export function useWhileVisible(work, dependencies) {
  useLayoutEffect(() => {
    let running;
    function restart() {
      running?.abort();
      running = new AbortController();
      if (!document.hidden) work(running.signal);
    }
    restart();
    document.addEventListener("visibilitychange", restart);
    return () => {
      running.abort();
      document.removeEventListener("visibilitychange", restart);
    };
  }, dependencies);
}

/**
 * Return `{value, warning, error}` of a resource, which is read again when `version` changes, at most once a second.
 * During an outage the last value stays beside the error.
 */
export function useResource(path, version) {
  const [answer, setAnswer] = useState({});
  const outdate = useRef();
  useLayoutEffect(() => void outdate.current?.(), [version]);
  useWhileVisible(
    async (signal) => {
      while (path && !signal.aborted) {
        const outdated = new Promise((resolve) => (outdate.current = resolve));
        const result = await readWithWarnings(path, signal).catch((error) => ({ error }));
        if (signal.aborted) return;
        const isOutage = isTransient(result.error);
        setAnswer((before) => ({ ...(isOutage && before.path === path && before), path, ...result }));
        await Promise.all([isOutage ? sleep(RETRY_MS) : outdated, sleep(REFRESH_PAUSE_MS)]);
      }
    },
    [path],
  );
  return answer.path === path ? answer : {};
}

/** Return a number that rises every `intervalMs`. */
export function useTicks(intervalMs) {
  const [ticks, setTicks] = useState(0);
  useEffect(() => {
    const timer = setInterval(() => setTicks((before) => before + 1), intervalMs);
    return () => clearInterval(timer);
  }, [intervalMs]);
  return ticks;
}
