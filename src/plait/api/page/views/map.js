// The map. Endpoints have names while they are few, then marks, and in crowds a number for each cell.

import { useEffect, useMemo } from "../vendor/hooks.js";
import { go, href } from "../data/address.js";
import { bySeverity, entranceOf, keyOf, shownName } from "../data/cluster.js";
import { columnsOf, linesOf, placer } from "../data/layout.js";
import { Empty, Mark, NoMatch, counted, html, joined, useLimit } from "../parts.js";

const WIDE_COLUMNS = 9;
const MAX_NAMES = 12;
const MAX_MARKS = { wide: 60, narrow: 6 };
const FIRST_LINES = 80;
const SHOWN_TAGS = 3;

export function NetworkMap({ address, cluster, matches }) {
  const { columns, lines, width, detail } = useMemo(() => arrange(cluster, address.by), [cluster, address.by]);
  // A search dims the rest, but must also find the lines that a long map leaves out.
  const isFound = ({ row, cells }) => matches(row) || [...cells.values()].flat().some(matches);
  const isNarrowed = lines.length > FIRST_LINES && (address.q || address.state);
  const [shown, more] = useLimit(
    isNarrowed ? lines.filter(isFound).map((line) => ({ ...line, lanes: [] })) : lines,
    FIRST_LINES,
  );
  useEffect(() => reveal((address.q || address.state) && ".endpoint[data-dim=false]"), [address.q, address.state]);
  useEffect(() => reveal(".map [aria-current=true]"), [address.select]);
  if (!lines.length) {
    return html`<${Empty} title="No networks yet"><p>The first one appears here as soon as it exists.</p>
      <code>plait network create web --subnet 10.0.0.0/24</code><//>`;
  }
  if (!shown.length) return html`<${NoMatch} />`;

  /** Return the attributes of a link that selects `key`. Arrow keys reach these links; Tab skips them. */
  const link = (key, rows) => ({
    href: href({ select: key }),
    tabindex: -1,
    "aria-current": key === address.select,
    "data-dim": Boolean(address.q || address.state) && !rows.some(matches),
  });
  const projects = [...Map.groupBy(shown, (line) => line.row.project)];
  const shared = { cluster, columns, detail, link };
  return html`<div class="card scrolls" tabindex="0" role="group" aria-label="Map: arrow keys move, Enter selects">
    <table class="map ${width} ${detail}">
      <thead><tr>
        <td class="corner"><${Grouping} cluster=${cluster} label=${address.by} /></td>
        ${columns.map((column) => html`<${ColumnHead} key=${column.name} column=${column} ...${shared} />`)}
      </tr></thead>
      ${projects.map(([name, own]) => html`<${Project} key=${name} name=${name} lines=${own} ...${shared} />`)}
    </table>
    ${more}
  </div>`;
}

function reveal(selector) {
  if (selector) document.querySelector(selector)?.scrollIntoView({ block: "nearest", inline: "nearest" });
}

function arrange(cluster, label) {
  const columns = columnsOf(cluster, label);
  const columnOf = placer(columns);
  const cellsOf = (row) => Map.groupBy(cluster.of(row, "port").toSorted(bySeverity), columnOf);
  const lines = linesOf(cluster).map((line) => ({ ...line, cells: cellsOf(line.row) }));
  const exceeds = (limit) => lines.some(({ cells }) => [...cells.values()].some((ports) => ports.length > limit));
  const width = columns.length <= WIDE_COLUMNS ? "wide" : "narrow";
  const detail = exceeds(MAX_MARKS[width]) ? "counts" : width === "narrow" || exceeds(MAX_NAMES) ? "marks" : "names";
  return { columns, lines, width, detail };
}

function Grouping({ cluster, label = "" }) {
  const labels = new Set([
    "",
    ...cluster.all("host").flatMap((host) => Object.keys(host.details?.labels ?? {})),
    label,
  ]);
  if (labels.size === 1) return "Networks by host";
  return html`<label class="named">Networks by
    <select value=${label} onChange=${(event) => go({ by: event.target.value })}>
      ${[...labels].map((each) => html`<option value=${each}>${each || "host"}</option>`)}
    </select></label>`;
}

function ColumnHead({ cluster, column: { name, hosts }, link }) {
  const [worst] = hosts.toSorted(bySeverity);
  const key = hosts.length === 1 ? keyOf(worst) : `cell::${name}`;
  const rows = hosts.flatMap((host) => [host, ...cluster.of(host, "port")]);
  return html`<th scope="col"><a class="host" title=${joined(name, worst?.state)} ...${link(key, rows)}>
    ${worst && worst.state !== "ok" && html`<${Mark} state=${worst.state} />`}<span>${name}</span></a></th>`;
}

function Project({ name, lines, ...shared }) {
  const heading = html`<th scope="rowgroup" colspan=${shared.columns.length + 1}><span>${name}</span></th>`;
  const kinds = { router: RouterLine, network: NetworkLine };
  return html`<tbody>
    ${shared.cluster.isMixed && html`<tr class="project">${heading}</tr>`}
    ${lines.map((line) => html`<${kinds[line.row.kind]} key=${line.row.id} ...${line} ...${shared} />`)}
  </tbody>`;
}

function LineHead({ lanes, children }) {
  const lane = ({ stop, above, below }) =>
    html`<i class="lane" data-stop=${stop} data-above=${above} data-below=${below}></i>`;
  return html`<th scope="row">
    <div class="line-head">${lanes.map(lane)}<div class="label">${children}</div></div>
  </th>`;
}

function RouterLine({ cluster, columns, lanes, link, row }) {
  const peering = ({ peer, state }) => `${state === "joined" ? "peered with" : "waits for"} ${peer}`;
  const peers = cluster.of(row, "peering").map(peering);
  const about = joined(!row.enabled && "disabled", row.gateway && `external gateway to ${row.gateway}`, peers);
  return html`<tr class="router">
    <${LineHead} lanes=${lanes}><a ...${link(keyOf(row), [row])}>${row.title ?? row.name}</a>
      <small>${joined(row.title && row.name, "router")}</small><//>
    ${columns.length > 0 && html`<td colspan=${columns.length}>${about}</td>`}
  </tr>`;
}

/** The tags of a row, those that have a problem or that a search finds first. */
function Tags({ all }) {
  const rank = ({ row, attributes }) => (attributes["data-dim"] ? 2 : 0) + (row.state && row.state !== "up" ? 0 : 1);
  const tag = ({ row, text, attributes }) => html`<a class="tag named" ...${attributes}>
    ${row.state && row.state !== "up" && html`<${Mark} state=${row.state} />`}${text}</a>`;
  const [shown, more] = useLimit(
    all.toSorted((one, other) => rank(one) - rank(other)),
    SHOWN_TAGS,
  );
  return [shown.map(tag), more];
}

/** Return floating IPs and published ports: at their external network, or at their target's if that is not shown. */
function entrances(cluster, network, link) {
  const of = (row) => [...cluster.of(row, "floating"), ...cluster.of(row, "published")];
  const ofTargets = [...cluster.of(network, "port"), ...cluster.of(network, "service")].filter((row) => row.outside);
  const isUnshown = (each) => !cluster.named("network", each.network, each.project);
  return [...of(network), ...ofTargets.flatMap(of).filter(isUnshown)].map((each) => {
    const target = cluster.named(each.service ? "service" : "port", each.service ?? each.port, each.project);
    const text = `${entranceOf(each)}${target ? ` → ${shownName(target)}` : ""}`;
    return { row: target ?? network, text, attributes: link(keyOf(target ?? network), [each]) };
  });
}

function sites(cluster, network, link) {
  const ports = cluster.of(network, "port");
  const served = new Map(ports.flatMap((port) => cluster.sitesOf(port).map((site) => [site, port])));
  return [...served].map(([site, port]) => ({ row: site, text: site.name, attributes: link(keyOf(port), [site]) }));
}

function NetworkLine({ cells, cluster, columns, detail, lanes, link, row }) {
  const subnets = cluster.of(row, "subnet");
  const [prefix, ...otherPrefixes] = subnets.map((subnet) => subnet.prefix).sort();
  const service = (each) => ({ row: each, text: `service ${each.name}`, attributes: link(keyOf(each), [each]) });
  const members = ["port", "floating", "published"].flatMap((kind) => cluster.of(row, kind));
  return html`<tr class="network">
    <${LineHead} lanes=${lanes}>
      <a ...${link(keyOf(row), [row, ...subnets, ...members])}>${row.title ?? row.name}</a>
      ${row.title && html`<small>${row.name}</small>`}
      <small>${prefix}${otherPrefixes.length > 0 && ` +${otherPrefixes.length}`}</small>
      ${row.external && html`<span class="tag">external</span>`}
      ${!row.enabled && html`<span class="tag">disabled</span>`}
      <${Tags} all=${cluster.of(row, "service").map(service)} />
      <${Tags} all=${sites(cluster, row, link)} />
      <${Tags} all=${entrances(cluster, row, link)} />
    <//>
    ${columns.map((column) => cell(cells.get(column), { column, detail, link, network: row }))}
  </tr>`;
}

const exposure = ({ outside }) => outside?.length && `open at ${outside.join(", ")}`;

function cell(ports, { column, detail, link, network }) {
  const endpoint = (port) => html`
    <a key=${port.id} class="endpoint" data-state=${port.state} aria-label="${shownName(port)}, ${port.state}"
      title=${joined(port.title, shownName(port), port.addresses, port.host, port.state, exposure(port))}
      data-exposed=${Boolean(exposure(port))} ...${link(keyOf(port), [port])}>
      <i class="mark ${port.state}"></i>${detail === "names" && html`<span>${joined(port.title, shownName(port))}</span>`}
      ${detail === "names" && port.outside?.length > 0 && html`<small>${port.outside[0]}</small>`}
    </a>`;
  const crowd = ([worst]) => html`
    <a class="endpoint" data-state=${worst.state} title="${counted(ports.length, "endpoint")} on ${column.name}"
      data-exposed=${ports.some(exposure)}
      ...${link(`cell:${network.id}:${column.name}`, ports)}>
      <${Mark} state=${worst.state} />${ports.length}
    </a>`;
  const isDead = column.hosts.length > 0 && column.hosts.every((host) => host.state === "dead");
  return html`<td key=${column.name} data-dead=${isDead}>
    ${ports && html`<div class="cell">${detail === "counts" ? crowd(ports) : ports.map(endpoint)}</div>`}
  </td>`;
}
