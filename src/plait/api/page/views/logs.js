// The log of a container or a service, which follows new lines. The search box filters them.

import { useLayoutEffect, useRef } from "../vendor/hooks.js";
import { go, href } from "../data/address.js";
import { useLogs } from "../data/logs.js";
import { Failure, counted, dated, html, joined } from "../parts.js";

const TAIL = "200";
const NEAR_END_PX = 40;

/** Return the address that shows the log of a name, as `plait logs` takes it. */
export const logsOf = (name, project) => href({ view: "logs", logs: name, in: project, q: null, select: null });

export function LogScreen({ address, cluster }) {
  const { logs: name, tail = TAIL, since } = address;
  const log = useLogs({ name, project: address.in ?? cluster.project, tail, since });
  const wanted = (address.q ?? "").toLowerCase();
  const lines = (log.lines ?? []).filter((line) => `${line.source} ${line.text}`.toLowerCase().includes(wanted));

  function submit(event) {
    event.preventDefault();
    const fields = Object.fromEntries([...new FormData(event.target)].map(([field, text]) => [field, text.trim()]));
    go(fields);
  }

  return html`<main class="view-logs">
    <form class="card question" key=${joined(name, tail, since)} onSubmit=${submit}>
      <label>Logs of <input name="logs" required defaultValue=${name} placeholder="container or service" /></label>
      <label>Last <input name="tail" class="short" defaultValue=${tail} /></label>
      <label>Since <input name="since" defaultValue=${since} placeholder="10m, or a date" /></label>
      <button class="primary">Show</button>
    </form>
    <${Failure} error=${log.error} />
    ${log.failures?.map((message) => html`<${Failure} error=${{ message }} />`)}
    ${lines.length > 0 && html`<${Lines} lines=${lines} hasSource=${!log.isSingle} />`}
    ${name && html`<p class="quiet" aria-live="polite">${summaryOf(log, lines)}</p>`}
  </main>`;
}

function summaryOf({ lines: all, isCut, hasEnded, error }, lines) {
  if (!all) return "Loading …";
  const count = counted(all.length, "line");
  return joined(
    lines.length < all.length ? `${lines.length} of ${count}` : count,
    isCut && "earlier lines are left out",
    hasEnded ? (error ? "reload to try again" : "the log has ended") : "following",
  );
}

/** The list stays at its end, unless the user has scrolled up. */
function Lines({ lines, hasSource }) {
  const [list, isAtEnd] = [useRef(), useRef(true)];
  useLayoutEffect(() => {
    if (isAtEnd.current) list.current.scrollTop = list.current.scrollHeight;
  });
  const onScroll = ({ target }) =>
    (isAtEnd.current = target.scrollHeight - target.scrollTop - target.clientHeight < NEAR_END_PX);
  return html`<ol class="card log mono" aria-label="Log" tabindex="0" ref=${list} onScroll=${onScroll}>
    ${lines.map(
      ({ key, source, stream, time, text }) => html`<li key=${key} data-stream=${stream}>
        <time class="quiet" title=${time}>${time && dated(time)}</time>
        ${hasSource && html`<b>${source}</b>`}<samp>${text}</samp>
      </li>`,
    )}
  </ol>`;
}
