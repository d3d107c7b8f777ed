// What users have made, by the names that they gave it: sites, Compose projects with their containers, and devices.

import { projectPath, useResource, useTicks } from "../data/api.js";
import { bySeverity, compare, unitsOf } from "../data/cluster.js";
import { Card, Empty, Failure, Link, Links, Mark, NoMatch, Note, counted, dated, html, joined, logsOf, useLimit } from "../parts.js";

const INTERVAL_MS = 5000;
const MARKS = { ok: "up", connected: "up", idle: "silent", expired: "deny", down: "down", unknown: "unknown" };

const containersOf = (cluster) => cluster.all("port").filter((port) => port.container);
/** Return a row for each service of an application, so that one without containers shows, too. */
const placementsOf = (cluster) =>
  cluster.all("application").flatMap(({ name, project, placement }) =>
    Object.keys(placement).map((service) => ({ project, workload: `${name}/${service}` })),
  );
/** Return the APPLICATION/SERVICE or container of a problem. An application's object ends in ":SERVICE[@HOST]". */
function workloadOf({ kind, name, object }) {
  const service = kind === "application" && object.split(/[:@]/)[1];
  return service ? `${name}/${service}` : kind === "container" && name;
}
/** Return a row for each problem of a service or a container, because a container that has ended has no port. */
const failingOf = (cluster) =>
  cluster.problems
    .filter((problem) => workloadOf(problem) && cluster.covers(problem))
    .map((problem) => ({ project: problem.project, workload: workloadOf(problem) }));
const nameOf = (row) => row.workload ?? row.container;
/** Return a row for each service of the listing, which also has the stopped ones of adopted projects. */
const servicesOf = (listed) =>
  listed.flatMap(({ name, project, services }) => services.map(({ service }) => ({ project, workload: `${name}/${service}` })));
const failingFirst = (rows, isFailing) => rows.toSorted((one, other) => isFailing(other) - isFailing(one));
const distinct = (values) => [...new Set(values)].sort(compare);

export const hasApplications = (cluster) =>
  containersOf(cluster).length + failingOf(cluster).length > 0 ||
  ["application", "http-route", "device"].some((kind) => cluster.all(kind).length);

export function Applications({ cluster, folded, matches }) {
  const isFound = (port) => [port, ...cluster.sitesOf(port)].some(matches);
  const path = projectPath(cluster.project ?? "default", "applications", { all_projects: !cluster.project });
  const { value, error, warning } = useResource(path, useTicks(INTERVAL_MS));
  const listed = value?.items ?? [];
  const named = [...placementsOf(cluster), ...failingOf(cluster), ...servicesOf(listed)];
  const failing = new Set(failingOf(cluster).map((row) => joined(row.project, row.workload)));
  const isFailing = (row) => row.state === "error" || failing.has(joined(row.project, nameOf(row)));
  const members = failingFirst([...unitsOf(containersOf(cluster).filter(isFound)), ...named.filter(matches)], isFailing);
  const cards = (Card, rows, titleOf) =>
    [...Map.groupBy(rows, (row) => joined(titleOf(row), folded.isMixed && `project ${row.project}`))].map(
      ([title, own]) => html`<${Card} key=${Card.name + title} title=${title} rows=${own} cluster=${cluster} listed=${listed} />`,
    );
  const [shown, more] = useLimit(
    [
      ...cards(Sites, cluster.all("http-route").filter(matches), () => "Sites"),
      ...cards(Application, members, (row) => composeOf(row) ?? "Containers"),
      ...cards(Devices, cluster.all("device").filter(matches), () => "Devices"),
    ],
    20,
  );
  if (!hasApplications(cluster) && !named.length) {
    if (!value) return html`<${Failure} error=${error} />`;
    return html`<${Empty} title="No containers, sites or devices yet"><p>The map has all other endpoints.</p><//>`;
  }
  return shown.length ? [html`<${Note} text=${warning} />`, shown, more] : html`<${NoMatch} />`;
}

const composeOf = (port) => port.workload?.match(/^(.*)\//)?.[1];

const networkLinks = (cluster, names, project) =>
  html`<${Links} rows=${names.flatMap((name) => cluster.named("network", name, project) ?? [])} />`;

/** Return the hosts that a service belongs to, and those that it runs on. */
function placementCells({ placement, modes }, service, running) {
  const [hosts, mode] = Object.hasOwn(placement, service) ? [placement[service], modes[service]] : [[], "server"];
  const idle = mode === "server" ? html`<span class="named"><${Mark} state="error" />nowhere</span>` : `(${mode})`;
  return [hosts.join(", ") || "no host", running.join(", ") || idle];
}

/** Return a service's name as a link to its logs, with a mark for each of its problems. */
function serviceCell(cluster, row, service) {
  const isOwn = (problem) => workloadOf(problem) === nameOf(row) && problem.project === row.project;
  const mark = ({ severity, text }) =>
    html`<span class="named" title=${text}><${Mark} state=${severity === "error" ? "error" : "degraded"} /></span>`;
  return html`<span class="named"><b><a href=${logsOf(nameOf(row), row.project)} title="Show the logs">${service}</a></b>${cluster.problems.filter(isOwn).map(mark)}</span>`;
}

/** Return a service's containers: links to those with a port, and the names of the others. */
function containersCell(withPort, { containers = [], stopped = [], differs = [] }) {
  const located = ({ container, host }) => `${container}@${host}`;
  const linked = withPort.filter((row) => !stopped.includes(located(row)));
  const plain = containers.filter((name) => !linked.map(located).includes(name));
  const line = (state, text) => html`<p class="named"><${Mark} state=${state} />${text}</p>`;
  return [
    html`<${Links} rows=${linked.toSorted(bySeverity)} limit=${4} />`,
    plain.length > 0 && line("up", some(plain)),
    stopped.length > 0 && line("silent", `stopped: ${some(stopped)}`),
    differs.length > 0 && line("degraded", `replicas differ in ${differs.join(" and ")}`),
  ];
}

const some = (names) => names.slice(0, 4).join(", ") + (names.length > 4 ? ` and ${names.length - 4} more` : "");

function Application({ cluster, listed, rows, title }) {
  const services = [...Map.groupBy(rows, (port) => nameOf(port).replace(/^.*\//, ""))];
  const [{ project }] = rows;
  const application = cluster.named("application", composeOf(rows[0]), project);
  const facts = listed.find((each) => each.name === composeOf(rows[0]) && each.project === project)?.services ?? [];
  const stopped = facts.flatMap((each) => each.stopped).length;
  const running = Math.max(rows.filter((row) => row.container).length, facts.flatMap((each) => each.containers).length);
  function cells([name, members]) {
    const containers = members.filter((row) => row.container);
    const ports = containers.flatMap((port) => [port, ...cluster.beside(port)]);
    const hosts = distinct(ports.map((port) => port.host));
    // Only the listing can tell the containers of `docker compose run` from those of the service.
    const own = facts.find(({ service }) => service === name) ?? {};
    const { runs_on = hosts, data_on = [] } = own;
    const backends = ports.flatMap((port) => cluster.of(port, "backend", "name"));
    const targets = [...ports, ...backends.map((each) => cluster.named("service", each.service, project))];
    const sites = ports.flatMap((port) => cluster.sitesOf(port)).map((site) => site.name);
    return [
      serviceCell(cluster, members[0], name),
      containersCell(containers, own),
      networkLinks(cluster, distinct(ports.map((port) => port.network)), project),
      ...(application ? [...placementCells(application, name, runs_on), data_on.join(", ")] : [distinct([...hosts, ...runs_on]).join(", ")]),
      joined(distinct(sites), distinct(targets.flatMap((row) => row?.outside ?? []))),
    ];
  }
  return html`<${Card} title=${title} items=${services} cells=${cells}
    about=${joined(composeOf(rows[0]) && "Compose project", counted(running, "container"), stopped > 0 && `${stopped} stopped`)}
    heads=${["Service", "Containers", "Networks", ...(application ? ["Belongs to", "Runs on", "Data on"] : ["Hosts"]), "Open at"]} />`;
}

/** Return the rows with the fields of their listing, whose states come from reports that cause no events. */
function useListed(rows, resource) {
  const { value, error, warning } = useResource(projectPath(rows[0].project, resource), useTicks(INTERVAL_MS));
  const listed = new Map(value?.items.map((each) => [each.id, each]));
  const items = rows.map((row) => ({ state: "unknown", ...listed.get(row.id), ...row }));
  return { items: failingFirst(items, ({ state }) => (MARKS[state] ?? "down") === "down"), error, warning };
}

const stateOf = ({ state, reason }) => html`<span class="named" title=${reason}>
  <${Mark} state=${MARKS[state] ?? "error"} />${state.replace(/^site-/, "").replaceAll("-", " ")}</span>`;

function Sites({ cluster, rows, title }) {
  const clients = ({ allow }) => (!allow.length || allow.includes("all") ? "everybody" : allow.join(", "));
  const cells = (site) => [
    html`<b>${site.name}</b>`,
    html`<${Links} rows=${cluster.behind(site)} limit=${4} />`,
    site.allow && `${clients(site)}${site.users.length ? ", with a password" : ""}`,
    stateOf(site),
    Number.isInteger(site.error_percent) && `${site.error_percent} %`,
    site.expires?.slice(0, 10),
  ];
  return html`<${Card} title=${title} about="served by HTTPS" cells=${cells} ...${useListed(rows, "http-routes")}
    heads=${["Name", "Served by", "Visitors", "State", "Recent 5xx", "Certificate expires"]} />`;
}

function Devices({ cluster, rows, title }) {
  const cells = (device) => [
    html`<${Link} row=${cluster.named("port", device.name, device.project)} name=${device.name} />`,
    device.groups?.join(", "),
    networkLinks(cluster, [device.network, ...device.other_networks], device.project),
    stateOf(device),
    device.expires ? dated(device.expires) : "never",
  ];
  return html`<${Card} title=${title} about="laptops and phones" cells=${cells} ...${useListed(rows, "devices")}
    heads=${["Name", "Security groups", "Networks", "State", "Expires"]} />`;
}
