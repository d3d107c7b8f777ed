// The last lines of containers' logs, from the server's events.

import { useState } from "../vendor/hooks.js";
import { stream, useWhileVisible } from "./api.js";

const KEPT_LINES = 2000;
const KEPT_CHARACTERS = 1_000_000;
const LONGEST_LINE = 10_000;
const DRAW_MS = 200;
const STAMP = /^(\d{4}-[\d-]{5}T[\d:.]{18}\S{1,6}) /;
const INVISIBLE = /(?!\t)[\p{C}\p{Zl}\p{Zp}]/gu;

/** Return text with invisible characters written out, like those of `plait logs`: U+202E would reverse a line. */
function asText(text) {
  return text.replace(INVISIBLE, (character) => {
    const code = character.codePointAt(0);
    const isByte = code < 0x100 || (code >= 0xdc80 && code <= 0xdcff);
    return isByte ? `\\x${(code & 0xff).toString(16).padStart(2, "0")}` : `\\u${code.toString(16).padStart(4, "0")}`;
  });
}

/** The latest lines in the order of their times, within a bounded size. A long line keeps its beginning. */
class Lines {
  #kept = [];
  #count = 0;
  #unfinished = new Map();

  add({ container, host, stream, text }) {
    const source = asText(`${container}@${host}`);
    for (const line of text.match(/[^\n]*\n|[^\n]+/g) ?? []) {
      const [stamp = "", time = ""] = line.match(STAMP) ?? [];
      const begun = this.#unfinished.get(source + stream);
      if (line.endsWith("\n")) this.#unfinished.delete(source + stream);
      else this.#unfinished.set(source + stream, time || begun);
      // Docker gives each part of a long line the same time.
      if (begun && (!time || time === begun)) continue;
      const whole = line.slice(stamp.length).replace(/\r?\n$/, "");
      const shown = asText(whole.slice(0, LONGEST_LINE)) + (whole.length > LONGEST_LINE ? " …" : "");
      this.#kept.push({ key: this.#count++, source, stream, time, text: shown });
    }
    if (this.#kept.length > 2 * KEPT_LINES) this.#trim();
  }

  get state() {
    this.#trim();
    return { lines: [...this.#kept], isCut: this.#kept.length < this.#count };
  }

  #trim() {
    this.#kept.sort((one, other) => (one.time > other.time) - (one.time < other.time));
    let room = KEPT_CHARACTERS;
    const lastDropped = this.#kept.findLastIndex((line) => (room -= line.text.length) < 0);
    this.#kept = this.#kept.slice(lastDropped + 1).slice(-KEPT_LINES);
  }
}

/** Follow logs. Return their `lines`, the `failures` of single logs, and the `error` of the whole request. */
export function useLogs(query) {
  const fields = Object.entries({ ...query, follow: "true", timestamps: "true" }).filter(([, value]) => value);
  const path = query.name && `logs?${new URLSearchParams(fields)}`;
  const [state, setState] = useState({});
  useWhileVisible(
    async (signal) => {
      const [lines, found] = [new Lines(), { path, failures: [] }];
      let timer = null;
      function draw() {
        timer = null;
        if (!signal.aborted) setState({ ...found, ...lines.state });
      }
      try {
        for await (const [name, data] of path ? stream(path, signal) : []) {
          if (name === "end") break;
          if (name === "start") found.isSingle = data.is_single;
          if (name === "text") lines.add(data);
          if (name === "failure") found.failures = [...new Set([...found.failures, data.detail])].slice(-20);
          timer ??= setTimeout(draw, DRAW_MS);
        }
      } catch (error) {
        found.error = error;
      }
      found.hasEnded = true;
      draw();
    },
    [path],
  );
  return state.path === path ? state : {};
}
