// The facts that the panel lists for each kind of object.

import { bySeverity, entranceOf } from "../data/cluster.js";
import { Link, Links, Note, State, html, joined, useLimit } from "../parts.js";
import { inOrder, trafficOf } from "../views/rules.js";

/** A fact is a text, markup, or a list of these or of rows. Empty facts are left out. */
export function Facts({ facts }) {
  const lists = Object.entries(facts).map(([label, value]) => [label, [value].flat().filter(Boolean)]);
  return html`<dl>
    ${lists
      .filter(([, values]) => values.length)
      .map(
        ([label, values]) => html`<div key=${label}>
      <dt>${label}</dt>
      <dd><${values[0].kind ? Rows : Lines} values=${values} /></dd>
    </div>`,
      )}
  </dl>`;
}

const Rows = ({ values }) => html`<${Links} rows=${values.toSorted(bySeverity)} limit=${24} />`;

function Lines({ values }) {
  const [shown, more] = useLimit(values, 12);
  return [...shown.map((value) => html`<div>${value}</div>`), more];
}

export function factsOf(cluster, row) {
  const link = (kind, name) => name && html`<${Link} row=${cluster.named(kind, name, row.project)} name=${name} />`;
  const of = (kind, field) => cluster.of(row, kind, field);
  const state = row.state ? html`<${State} state=${row.state} />` : row.enabled === false && "disabled";
  const reasons = [row.reason, ...(row.details?.problems ?? [])].map(message);
  return { Title: row.title, State: [state, ...reasons], ...KINDS[row.kind](row, { cluster, link, of }) };
}

const mono = (text) => text && html`<span class="mono">${text}</span>`;
const message = (text) => text && html`<${Note} text=${text} />`;
const published = (each) => `${entranceOf(each)} on ${each.network} → ${each.target_port}`;
const rate = (direction, kbitS) => kbitS && `${direction} ${kbitS / 1000} Mbit/s`;

/** A backend that fails its health check is marked as dead, although its port is up. */
function backendLink(cluster, { name, project, state }) {
  const port = cluster.named("port", name, project);
  return html`<${Link} row=${port && state === "dead" ? { ...port, state } : port} name=${port?.container ?? name} />`;
}

const KINDS = {
  port: (port, { cluster, link, of }) => ({
    Addresses: port.addresses.map(mono),
    "Floating IPs": of("floating").map((each) => mono(each.address)),
    "Published ports": of("published").map(published),
    Sites: cluster.sitesOf(port).map((site) => site.name),
    Network: link("network", port.network),
    "Other networks": cluster
      .beside(port)
      .map((each) => html`<${Link} row=${each} name=${each.network} />`),
    Host: cluster.named("host", port.host) ?? port.host,
    "Security groups": port.groups.length
      ? port.groups.map((name) => cluster.named("group", name, port.project))
      : "none",
    Services: of("backend", "name")
      .filter((each) => !cluster.named("service", each.service, port.project)?.auxiliary)
      .map((each) => link("service", each.service)),
    "Rate limits": [rate("ingress", port.qos?.ingress_kbit_s), rate("egress", port.qos?.egress_kbit_s)],
    Port: (port.container ?? port.of_device) && mono(port.name),
    MAC: mono(port.mac),
    Device: mono(port.device),
  }),
  host: ({ details }, { of }) => ({
    Underlay: mono(details?.underlay),
    Datapath: details?.datapath,
    Encryption: details?.encryption,
    Version: details?.version,
    Labels: Object.entries(details?.labels ?? {}).map((pair) => pair.join("=")),
    Endpoints: of("port"),
  }),
  network: (network, { link, of }) => ({
    Subnets: of("subnet").map((each) => mono(each.prefix)),
    Physical: network.external,
    Routers: [...new Set(of("interface").map((each) => each.router))].map((name) => link("router", name)),
    "External gateway of": of("router", "gateway"),
    "Floating IPs": of("floating").map((each) => html`${mono(each.address)} ${each.port}`),
    "Published ports": of("published").map((each) => `${entranceOf(each)} → ${each.port ?? each.service}`),
    Services: of("service"),
    Endpoints: of("port"),
  }),
  router: (router, { link, of }) => ({
    Networks: of("interface").map((each) => html`${link("network", each.network)} ${mono(each.address)}`),
    "External gateway": link("network", router.gateway),
    Routes: router.routes.map(mono),
    Peers: of("peering").map((each) => html`${link("router", each.peer)} ${each.state}`),
  }),
  service: (service, { cluster, link, of }) => ({
    Addresses: service.addresses.map(mono),
    Ports: service.ports.join(", "),
    "Published ports": of("published").map(published),
    Network: link("network", service.network),
    Backends: of("backend").map(
      (each) =>
        html`${backendLink(cluster, each)} ${joined(each.state, each.weight > 1 && `weight ${each.weight}`)}
          ${message(each.reason)}`,
    ),
  }),
  group: (group, { of }) => {
    const rules = (direction, side) => [
      ...inOrder(of("rule"))
        .filter((rule) => rule.direction === direction)
        .map((rule) => html`<${State} state=${rule.action} /> ${trafficOf(rule)} ${side} ${rule.other_side}`),
      html`<${State} state=${group[direction]} /> by default`,
    ];
    return { Ingress: rules("ingress", "from"), Egress: rules("egress", "to"), Members: of("port", "groups") };
  },
};
