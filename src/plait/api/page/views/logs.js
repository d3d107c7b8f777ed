// The log of a container or a service, which follows new lines. The search box filters them.

import { useLayoutEffect, useRef, useState } from "../vendor/hooks.js";
import { go } from "../data/address.js";
import { isTransient } from "../data/api.js";
import { MOST_LINES, useLogs } from "../data/logs.js";
import { Failure, Note, counted, dated, html, joined } from "../parts.js";

const TAIL = 2000;
const NEAR_END_PX = 40;

export function LogScreen({ address, cluster }) {
  const { logs: name, since, filter = "" } = address;
  const project = address.in ?? cluster.project;
  const limit = Math.min(/^[1-9]\d*$/.test(address.tail) ? address.tail : TAIL, MOST_LINES);
  const [version, setVersion] = useState(0);
  const log = useLogs({ name, project, limit, since }, version);
  const lines = (log.lines ?? []).filter((line) => line.text.toLowerCase().includes(filter.toLowerCase()));

  function submit(event) {
    event.preventDefault();
    const fields = [...new FormData(event.target)].map(([field, text]) => [field, text.trim()]);
    const shown = { logs: name, tail: String(limit), since: since ?? "" };
    if (fields.every(([field, text]) => text === shown[field])) setVersion(version + 1);
    else go(Object.fromEntries(fields));
  }

  return html`<main class="view-logs">
    <form class="card question" key=${joined(name, limit, since)} onSubmit=${submit}>
      <label>Logs of <input name="logs" required defaultValue=${name} placeholder="container or service" /></label>
      <label>Last <input name="tail" class="short" type="number" min="1" max=${MOST_LINES} required defaultValue=${limit} /></label>
      <label>Since <input name="since" defaultValue=${since} placeholder="10m, or a date" /></label>
      <button class="primary">Show</button>
    </form>
    <${Failure} error=${log.error} />
    ${log.failures?.map((message) => html`<${Failure} error=${{ message }} />`)}
    ${log.notes?.map((text) => html`<${Note} text=${text} />`)}
    ${log.checks?.length > 0 && html`<${Checks} checks=${log.checks} />`}
    ${lines.length > 0 && html`<${Lines} key=${filter} lines=${lines} hasSource=${!log.isSingle} />`}
    ${name && html`<footer class="quiet">${summaryOf(log, lines)}${log.isCut && html`<${Earlier} limit=${limit} />`}</footer>`}
  </main>`;
}

function summaryOf({ lines: all, error }, lines) {
  if (!all) return "Loading …";
  const count = counted(all.length, "line");
  return joined(
    (!error || all.length) && (lines.length < all.length ? `${lines.length} of ${count}` : count),
    error ? isTransient(error) && "trying again" : "following",
  );
}

function Checks({ checks }) {
  return html`<section class="card checks" aria-label="Health checks" tabindex="0">
    ${checks.map(
      ([source, { at, exit_code, output }]) => html`<h3>The health check of ${source} failed at ${dated(at)} (exit code ${exit_code})</h3>
        <samp class="mono">${output || "(no output)"}</samp>`,
    )}
  </section>`;
}

function Earlier({ limit }) {
  const load = () => go({ tail: Math.min(Math.max(5 * limit, TAIL), MOST_LINES) });
  return html` · earlier lines are left out:${" "}
    ${limit < MOST_LINES ? html`<button class="more" onClick=${load}>load more</button>` : html`<code>plait logs</code> prints all`}`;
}

/** The list stays at its end, unless the user has scrolled up. */
function Lines({ lines, hasSource }) {
  const [list, isAtEnd] = [useRef(), useRef(true)];
  useLayoutEffect(() => {
    if (isAtEnd.current) list.current.scrollTop = list.current.scrollHeight;
  });
  const onScroll = ({ target }) =>
    (isAtEnd.current = target.scrollHeight - target.scrollTop - target.clientHeight < NEAR_END_PX);
  const draw = ({ key, source, stream, time, text }) => html`<li key=${key} data-stream=${stream}>
    <time class="quiet" title=${time}>${Date.parse(time) ? dated(time) : time}</time>
    ${hasSource && html`<b>${source}</b>`}<samp>${text}</samp>
  </li>`;
  // Preact skips the markup that it has drawn already, so a new line costs little in a long log.
  return html`<ol class="card log mono" aria-label="Log" tabindex="0" ref=${list} onScroll=${onScroll}>
    ${lines.map((line) => (line.markup ??= draw(line)))}
  </ol>`;
}
