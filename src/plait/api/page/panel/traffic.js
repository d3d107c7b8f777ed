// Connections and drops of one endpoint as they happen: `plait observe`, with equal ones merged.

import { useState } from "../vendor/hooks.js";
import { href } from "../data/address.js";
import { projectPath, stream, useWhileVisible } from "../data/api.js";
import { questionOf } from "../data/question.js";
import { containerRef } from "../data/cluster.js";
import { nameOf } from "../data/tally.js";
import { Failure, Mark, clock, counted, html, question, useLimit } from "../parts.js";

const KEPT_FLOWS = 100;
const NOTHING = { flows: [], hosts: null, drops: null, error: null };

export function Traffic({ cluster, port }) {
  const [isOn, setOn] = useState(true);
  const [seen, setSeen] = useState(NOTHING);
  const [shown, more] = useLimit(seen.flows, 12);
  const isUp = port.state === "up";
  useWhileVisible(
    async (signal) => {
      if (!isOn || !isUp) return;
      setSeen(NOTHING);
      try {
        const endpoint = containerRef(port) ?? `port:${port.name}`;
        const path = projectPath(port.project, "observations", { endpoint, follow: true });
        for await (const [, report] of stream(path, signal)) {
          setSeen((before) => withReport(before, report));
        }
      } catch (error) {
        if (signal.aborted) return;
        setSeen((before) => ({ ...before, error }));
        setOn(false);
      }
    },
    [isOn, isUp, port.name, port.container, port.host],
  );

  const { hosts, drops, error } = seen;
  const waiting = hosts ? "Watching. Nothing so far." : "Asking the hosts …";
  const toggle = html`<button class="more" onClick=${() => setOn(!isOn)}>${isOn ? "Stop" : "Start"}</button>`;
  return html`<section aria-label="Live traffic">
    <h3>Live traffic ${isUp && toggle}</h3>
    <${Failure} error=${error} />
    ${isOn && !shown.length && html`<p class="quiet">${isUp ? waiting : "Watching begins when it is up."}</p>`}
    ${drops?.total > 0 && html`<${Drops} ...${drops} />`}
    <ul class="entries">
      ${shown.map((flow) => html`<${Flow} key=${flow.key} cluster=${cluster} port=${port} flow=${flow} />`)}
    </ul>
    ${more}
    ${hosts && html`<${SilentHosts} silent=${hosts.silent} />`}
  </section>`;
}

function Drops({ total, counts, incomplete }) {
  return html`<details>
    <summary>${incomplete.length > 0 && "At least "}${counted(total, "packet")} dropped</summary>
    ${counts.map(({ packets, host, text }) => html`<p class="quiet">${packets} on ${host}: ${text}</p>`)}
  </details>`;
}

function SilentHosts({ silent }) {
  return [...Map.groupBy(silent, (each) => each.reason)].map(([reason, equal]) => {
    const names = equal.length > 3 ? counted(equal.length, "host") : equal.map((each) => each.host).join(", ");
    return html`<p class="quiet">Nothing from ${names}: ${reason}</p>`;
  });
}

/** A repeated flow keeps its place, so that its link does not move away under the pointer. */
function withReport(seen, report) {
  if (report.type !== "flow") return { ...seen, [report.type]: report };
  const { source, destination, protocol, verdict, text } = report;
  const key = [
    source.address,
    destination.address,
    destination.domain,
    destination.port,
    protocol,
    verdict,
    text,
  ].join();
  const place = seen.flows.findIndex((each) => each.key === key);
  const flow = { ...report, key, packets: report.packets + (seen.flows[place]?.packets ?? 0) };
  return { ...seen, flows: place < 0 ? [flow, ...seen.flows].slice(0, KEPT_FLOWS) : seen.flows.with(place, flow) };
}

function Flow({ cluster, port, flow }) {
  const { source, destination, protocol, verdict, text, packets, time } = flow;
  const asked = questionOf(cluster, port.project, flow);
  const ends = [source, destination].map(nameOf);
  const isDrop = verdict === "drop";
  return html`<li data-verdict=${verdict} title="Last at ${clock(time)}">
    <${Mark} state=${verdict} />
    <div>
      <b>${ends.join(" → ")}</b> ${protocol} ${destination.port}
      <p><small>${isDrop ? "dropped" : "allowed"}${packets > 1 && ` ${packets}×`}: ${text}</small></p>
    </div>
    ${asked && html`<a href=${href(question(asked))}>Why?</a>`}
  </li>`;
}
