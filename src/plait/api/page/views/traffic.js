// Traffic: who talks to whom in one project, as a graph above a table of flows. The panel explains an edge.

import { useState } from "../vendor/hooks.js";
import { go, href, replace } from "../data/address.js";
import { FILTERS, NO_FILTER, filterOf } from "../data/filter.js";
import { Layout, sumOf } from "../data/graph.js";
import { useSnapshot } from "../data/watcher.js";
import { EdgePanel, gapsOf } from "../panel/edges.js";
import { Panel } from "../panel/panel.js";
import { Empty, Failure, Mark, counted, duration, html, joined } from "../parts.js";
import { Flows } from "./flows.js";
import { Graph } from "./graph.js";

const VERDICTS = { "": "All", allow: "Allowed", drop: "Dropped" };
const PANES = { "": "Both", graph: "Graph", table: "Table" };
const PERIODS = { "": "any time", 1: "last minute", 15: "last 15 min", 60: "last hour" };
const FILTER_HINT = "All words must match. a,b matches either, and -a excludes.";

/** Return the project whose traffic is shown: the chosen one, or the only one that has endpoints. */
export function watchedProject(cluster) {
  const projects = new Set(cluster.all("port").map((port) => port.project));
  return cluster.project ?? (projects.size === 1 ? [...projects][0] : null);
}

export function TrafficScreen(shared) {
  if (shared.watcher) return html`<${Watched} key=${shared.watcher.project} ...${shared} />`;
  const projects = [...Map.groupBy(shared.shown.all("port"), (port) => port.project)].sort();
  const choice = ([project, ports]) =>
    html`<a class="button" href=${href({ project })}>${project} · ${counted(ports.length, "endpoint")}</a>`;
  return html`<main>
      <${Empty} title=${projects.length ? "Choose a project to watch" : "No endpoints yet"}>
        <div class="links">${projects.map(choice)}</div>
      <//>
    </main>
    <${Panel} ...${shared} />`;
}

function Watched(shared) {
  const { address, watcher } = shared;
  const [isPaused, setPaused] = useState(false);
  const [seen, refresh] = useSnapshot(watcher, isPaused);
  const [, redraw] = useState();
  const filter = FILTERS.map((name) => address[name] ?? "");
  const isFiltered = filter.some(Boolean);
  const matches = filterOf(address, seen.time);
  const flows = seen.flows.filter(matches);
  const ofFlows = new Set(flows.map((flow) => flow.edge));
  const edges = seen.edges.filter((edge) => ofFlows.has(edge.key) || matches(edge));
  const layout = layoutOf(watcher.layouts, isFiltered ? JSON.stringify(filter) : "");
  const graph = layout.update(edges, { ...seen.boxes, ...(isFiltered && { entrances: [] }) });
  const traffic = { ...shared, seen, flows, edges, graph, placement: layout.placement };

  const actions = {
    [isPaused ? "Resume" : "Pause"]: ["Freeze the screen; watching continues", () => setPaused(!isPaused)],
    Tidy: ["Arrange the graph anew", () => redraw([layout.tidy()])],
    Clear: ["Forget the traffic so far", () => refresh(watcher.clear())],
  };
  const pane = address.pane in PANES ? address.pane : "";
  return html`<main class="view-traffic">
      <div class="toolbar" role="search" aria-label="Filters">
        <${Choice} label="Verdict" field="verdict" choices=${VERDICTS} address=${address} />
        <${Field} label="From" field="source" address=${address} />
        <${Field} label="To" field="destination" address=${address} />
        <${Field} label="Port or protocol" field="service" address=${address} />
        <select aria-label="Seen" value=${address.last ?? ""} onChange=${(event) => go({ last: event.target.value })}>
          ${Object.entries(PERIODS)
            .sort()
            .map(([value, text]) => html`<option value=${value}>${text}</option>`)}
        </select>
        <${Choice} label="Show" field="pane" choices=${PANES} address=${address} />
      </div>
      <section class="card panes" data-pane=${pane}>
        <div class="status">
          <${Status} seen=${seen} isPaused=${isPaused} />
          ${Object.entries(actions).map(
            ([text, [title, act]]) => html`<button class="plain" title=${title} onClick=${act}>${text}</button>`,
          )}
        </div>
        ${graph.boxes.length > 0 && pane !== "table" && html`<${Graph} ...${traffic} />`}
        ${flows.length > 0 && pane !== "graph" && html`<${Flows} ...${traffic} />`}
        ${!edges.length && html`<${NoTraffic} seen=${seen} project=${watcher.project} />`}
      </section>
    </main>
    <${address.select ? Panel : EdgePanel} ...${traffic} />`;
}

/** The whole graph keeps its layout while a filter has one of its own. */
function layoutOf(layouts, filter) {
  for (const key of layouts.keys()) if (key && key !== filter) layouts.delete(key);
  if (!layouts.has(filter)) layouts.set(filter, new Layout());
  return layouts.get(filter);
}

function Choice({ label, field, choices, address }) {
  const choice = ([value, text]) => html`
    <button aria-pressed=${(address[field] ?? "") === value} onClick=${() => go({ [field]: value })}>${text}</button>`;
  return html`<div class="choice" role="group" aria-label=${label}>${Object.entries(choices).map(choice)}</div>`;
}

const Field = ({ label, field, address }) => html`
  <input type="search" aria-label=${label} placeholder=${label} title=${FILTER_HINT} autocomplete="off"
    value=${address[field] ?? ""} onInput=${(event) => replace({ [field]: event.target.value })} />`;

/** One line, so that a new warning moves nothing. The panel has the details. */
function Status({ seen, isPaused }) {
  const { hosts, error, edges, watchedMs } = seen;
  const state = isPaused ? "Paused" : hosts ? "Watching" : error ? "Not watching" : "Asking the hosts …";
  const dropped = sumOf(edges.filter((edge) => edge.verdict === "drop"));
  const gaps = gapsOf(seen).map((gap) => gap.title);
  return html`<p>
    <b class="named"><i class="mark ${isPaused ? "deny" : hosts ? "up" : error ? "error" : "silent"}"></i>${state}</b>
    <span class="quiet">${joined(
      hosts && counted(hosts.answering.length, "host"),
      watchedMs > 0 && [duration(watchedMs), counted(sumOf(edges) - dropped, "connection"), counted(dropped, "drop")],
    )}</span>
    ${
      gaps.length > 0 &&
      html`<a class="named gaps" href=${href({ edge: null, select: null })}>
        <${Mark} state="degraded" /><span>${joined(gaps)}</span></a>`
    }
  </p>`;
}

function NoTraffic({ seen: { edges, hosts, error }, project }) {
  if (edges.length) {
    return html`<${Empty} title="No traffic matches"><a href=${href(NO_FILTER)}>Show everything</a><//>`;
  }
  if (!hosts) return error && html`<${Empty} title="No traffic is visible"><${Failure} error=${error} /><//>`;
  return html`<${Empty} title="No traffic so far">
    <p class="quiet">Connections and drops in project ${project} appear here as they happen.</p>
  <//>`;
}
