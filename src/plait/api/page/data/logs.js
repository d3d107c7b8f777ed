// The last lines of containers' logs, from the server's events.

import { useMemo, useState } from "../vendor/hooks.js";
import { RETRY_MS, isTransient, sleep, stream, useWhileVisible } from "./api.js";

export const MOST_LINES = 20_000;
const KEPT_CHARACTERS = 10_000_000;
const LONGEST_LINE = 10_000;
const DRAW_MS = 200;
const STAMP = /^(\d{4}-[\d-]{5}T[\d:.]{18}\S{1,6}) /;
const LOCAL_TIME = /^(\d{4}-\d\d-\d\d)(?:[T ](\d\d)(:\d\d)?[\d:.]*)?$/;
const INVISIBLE = /(?!\t)[\p{C}\p{Zl}\p{Zp}]/gu;

/** Return text with invisible characters written out, like those of `plait logs`: U+202E would reverse a line. */
function asText(text) {
  return text.replace(INVISIBLE, (character) => {
    const code = character.codePointAt(0);
    const isByte = code < 0x100 || (code >= 0xdc80 && code <= 0xdcff);
    return isByte ? `\\x${(code & 0xff).toString(16).padStart(2, "0")}` : `\\u${code.toString(16).padStart(4, "0")}`;
  });
}

const sourceOf = ({ container, host }) => asText(`${container}@${host}`);

/** Return a date with the browser's zone, in which all times are shown. The server would assume its own. */
function withZone(text) {
  const [, day, hour = "00", minute = ":00"] = text.match(LOCAL_TIME) ?? [];
  const offset = new Date(`${day}T${hour}${minute}`).toTimeString().match(/([+-]\d\d)(\d\d)/);
  return day && offset ? `${text}${offset[1]}:${offset[2]}` : text;
}

/** The last `limit` lines in the order of their times, within a bounded size. A long line keeps its beginning. */
class Lines {
  #limit;
  #kept = [];
  #count = 0;
  #messages = new Map();
  #unfinished = new Map();
  #latest = new Map();
  #known = new Map();

  constructor(limit) {
    this.#limit = limit;
  }

  /** Prepare for a new request, which repeats lines. */
  resume() {
    [this.#known, this.#unfinished] = [new Map(this.#latest), new Map()];
  }

  add(source, { stream, text }) {
    for (const line of text.match(/[^\n]*\n|[^\n]+/g) ?? []) {
      const [stamp = "", time = ""] = line.match(STAMP) ?? [];
      const begun = this.#unfinished.get(source + stream);
      if (line.endsWith("\n")) this.#unfinished.delete(source + stream);
      else this.#unfinished.set(source + stream, time || begun);
      if ((time || begun) <= this.#known.get(source + stream)) continue;
      // Docker's `tail` counts each part of a long line, and each part has the line's time.
      const parts = time || begun ? line.split(time || begun).length - 1 : 1;
      this.#messages.set(source, (this.#messages.get(source) ?? 0) + parts);
      if (begun && (!time || time === begun)) continue;
      this.#latest.set(source + stream, time);
      const whole = line.slice(stamp.length).replace(/\r?\n$/, "");
      const shown = asText(whole.slice(0, LONGEST_LINE)) + (whole.length > LONGEST_LINE ? " …" : "");
      this.#kept.push({ key: this.#count++, source, stream, time, text: shown });
    }
    if (this.#kept.length > 2 * this.#limit) this.#trim();
  }

  get state() {
    this.#trim();
    const isCut = this.#kept.length < this.#count || Math.max(...this.#messages.values()) > this.#limit;
    return { lines: [...this.#kept], isCut };
  }

  #trim() {
    this.#kept.sort((one, other) => (one.time > other.time) - (one.time < other.time));
    let room = KEPT_CHARACTERS;
    const lastDropped = this.#kept.findLastIndex((line) => (room -= line.text.length) < 0);
    this.#kept = this.#kept.slice(Math.max(lastDropped + 1, this.#kept.length - this.#limit));
  }
}

/**
 * Follow logs through restarts and outages, and begin anew when `version` changes. Return the last `limit` `lines`,
 * whether earlier ones exist (`isCut`), failing health `checks`, the `failures` of single logs, and the `error` of the whole request.
 */
export function useLogs({ name, project, limit, since = "" }, version) {
  const lines = useMemo(() => new Lines(limit), [name, project, limit, since, version]);
  const [state, setState] = useState({});

  async function follow(signal) {
    // A duration counts from each request, and would leave a gap after an outage.
    const start = since && (lines.state.lines[0]?.time || withZone(since));
    const query = { project, tail: limit + 1, since: start, follow: true, restarts: true, timestamps: true };
    const fields = [...name.split(/\s+/).map((each) => ["name", each]), ...Object.entries(query)];
    const path = `logs?${new URLSearchParams(fields.filter(([, value]) => value))}`;
    const [found, failures, checks] = [{}, new Set(), new Map()];
    let timer = null;
    function draw() {
      clearTimeout(timer);
      timer = null;
      if (!signal.aborted) setState({ of: lines, ...found, failures: [...failures].slice(-20), checks: [...checks], ...lines.state });
    }
    lines.resume();
    try {
      for await (const [type, data] of stream(path, signal)) {
        if (type === "start") [found.notes, lines.isSingle] = [data.notes, data.is_single];
        if (type === "text") lines.add(sourceOf(data), data);
        if (type === "check") checks.set(sourceOf(data), { ...data, output: data.output.trim().split(/\r?\n/).map(asText).join("\n") });
        if (type === "failure") failures.add(data.detail);
        if (type === "recovery") failures.delete(data.detail);
        timer ??= setTimeout(draw, DRAW_MS);
      }
    } catch (error) {
      found.error = error;
    }
    draw();
    return found.error;
  }

  useWhileVisible(
    async (signal) => {
      while (name && !signal.aborted && isTransient(await follow(signal))) await sleep(RETRY_MS);
    },
    [lines],
  );
  return state.of === lines ? { ...state, isSingle: lines.isSingle } : {};
}
