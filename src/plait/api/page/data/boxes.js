// The boxes of the traffic graph. The server folds the ends of flows into nodes; this file puts each node on a side
// of the graph, and adds the entrances: sites, floating IPs and published ports.
//
// The server's nodes are those that rules are written for. Here a device is a client outside, a proxy's request comes
// from its site, and a group of one Compose service has that service's name.

import { entranceOf, shownName } from "./cluster.js";

const OUTSIDE = ["domain", "address", "internet"];
const ENTRANCES = ["http-route", "floating", "published"];
const MAX_SINGLES = 12;
const MANY_RECEIVERS = /^(22[4-9]|23\d|255)\.|^ff[0-9a-f]{2}:/;
const PRIVATE = /^(10\.|192\.168\.|172\.(1[6-9]|2\d|3[01])\.|f[cd][0-9a-f]{2}:)/;

const boxOf = (side, { kind, name }) => ({ key: `${side} ${kind} ${name}`, side, kind, name });

const PROXY = boxOf("inner", { kind: "proxy", name: "HTTPS proxy" });

function destinationOf({ to_node: node, reason }) {
  if (node.kind === "address" && MANY_RECEIVERS.test(node.name)) return { kind: "multicast", name: "multicast" };
  return reason === "unknown_address" ? { ...node, kind: "unknown" } : node;
}

export class Boxes {
  #cluster;
  #project;
  #members;
  #boxOfPort;
  #entrancesOfPort;
  #hasPeers;

  /** `nodes`: the project's nodes with the names of their `ports`. */
  constructor(cluster, project, nodes) {
    this.#cluster = cluster;
    this.#project = project;
    const users = nodes
      .map((node) => ({ ...node, ports: node.ports.filter((name) => !this.#ownBoxOf(this.#port(name))) }))
      .filter((node) => node.ports.length);
    const inner = this.#folded(users).map((node) => [this.#innerBox(node), node.ports]);
    this.inner = inner.map(([box]) => box);
    this.#boxOfPort = new Map([
      ...inner.flatMap(([box, ports]) => ports.map((name) => [name, box])),
      ...this.#own("port")
        .map((port) => [port.name, this.#ownBoxOf(port)])
        .filter(([, box]) => box),
    ]);
    this.#members = Map.groupBy(this.#boxOfPort.keys(), (name) => this.#boxOfPort.get(name).key);
    this.#hasPeers = this.#own("peering").some((each) => each.state === "joined");
    /** Each entrance with each endpoint behind it, as `{from, to, row, port}`. */
    this.entrances = ENTRANCES.flatMap((kind) => this.#own(kind)).flatMap((row) => {
      const from = boxOf("in", { kind: row.kind, name: entranceOf(row) ?? row.name });
      const targets = cluster.behind(row).flatMap(({ name }) => (this.#boxOfPort.has(name) ? name : []));
      return targets.map((port) => ({ from, to: this.#boxOfPort.get(port), row, port }));
    });
    this.#entrancesOfPort = Map.groupBy(this.entrances, (each) => each.port);
    /** The links between security groups that rules allow, as `{from, to}` keys. */
    this.expected = this.#allowedLinks();
  }

  /** Return a sample with boxes in place of its nodes. */
  between(sample) {
    const { from_node: from, to_node: to, source, destination } = sample;
    const inner = (node, { name }) => this.#boxOfPort.get(name) ?? boxOf("inner", node);
    const sender = OUTSIDE.includes(from.kind) ? (this.#entranceOf(sample) ?? boxOf("in", from)) : inner(from, source);
    const site = sender === PROXY && this.#siteOf(sample);
    const named = (end) => ({ ...end, container: end.container ?? this.#port(end.name)?.of_device });
    return {
      ...sample,
      source: site ? { ...source, container: site.name } : named(source),
      destination: named(destination),
      from: site || sender,
      to: OUTSIDE.includes(to.kind) ? boxOf("out", destinationOf(sample)) : inner(to, destination),
    };
  }

  /** Return the endpoints of a box. */
  portsOf({ key }) {
    return (this.#members.get(key) ?? []).flatMap((name) => this.#port(name) ?? []);
  }

  /** Return the load-balanced services that have a backend in a box. */
  servicesOf(box) {
    const backends = this.portsOf(box).flatMap((port) => this.#cluster.of(port, "backend", "name"));
    const names = new Set(backends.map((backend) => backend.service));
    const services = [...names].flatMap((name) => this.#cluster.named("service", name, this.#project) ?? []);
    return services.filter((service) => !service.auxiliary);
  }

  #port(name) {
    return this.#cluster.named("port", name, this.#project);
  }

  /** Return the box of a device's or a proxy's port. */
  #ownBoxOf(port) {
    if (port?.auxiliary) return PROXY;
    const device = port && this.#cluster.named("device", port.of_device ?? port.name, this.#project);
    return device && boxOf("in", device);
  }

  #innerBox(node) {
    const ports = node.ports.flatMap((name) => this.#port(name) ?? []);
    const names = [...new Set(ports.map((port) => port.workload ?? shownName(port)))];
    const isOfSite = node.kind === "service" && this.#cluster.named("service", node.name, this.#project)?.auxiliary;
    const isNamed = isOfSite ? names.length : names.length === 1 && ports[0].workload;
    return { ...boxOf("inner", node), ...(isNamed && { kind: "container", name: names.join(", ") }) };
  }

  #allowedLinks() {
    const key = (name) => boxOf("inner", { kind: "group", name }).key;
    return this.#own("rule").flatMap(({ action, direction, group, other_side: other }) => {
      if (action !== "allow" || !other.startsWith("group ")) return [];
      const ends = [key(other.slice("group ".length)), key(group)];
      const [from, to] = direction === "ingress" ? ends : ends.reverse();
      return from === to ? [] : { from, to };
    });
  }

  /** Endpoints that have no group, service or Compose project share the box of their network if they are many. */
  #folded(nodes) {
    const isSingle = ({ kind, name }) => kind === "port" || (kind === "container" && !name.includes("/"));
    const networkOf = (node) => isSingle(node) && this.#cluster.named("port", node.ports[0], this.#project)?.network;
    return [...Map.groupBy(nodes, networkOf)].flatMap(([name, own]) =>
      name && own.length > MAX_SINGLES ? { kind: "network", name, ports: own.flatMap((node) => node.ports) } : own,
    );
  }

  #own(kind) {
    return this.#cluster.all(kind).filter((row) => row.project === this.#project);
  }

  /** The switch sees no host name, so the sites of one endpoint can't be told apart. */
  #siteOf({ destination }) {
    return this.#oneOf(destination, ({ row }) => row.kind === "http-route");
  }

  /** A switch reports a packet after its translation, so the entrance follows from the endpoint and the port. */
  #entranceOf({ source, destination, protocol }) {
    if (this.#hasPeers && PRIVATE.test(source.address)) return null;
    const fits = ({ row }) =>
      row.kind === "floating" ||
      (row.published?.endsWith(`/${protocol}`) && (row.service || row.target_port === destination.port));
    return this.#oneOf(destination, fits);
  }

  #oneOf(destination, fits) {
    const fitting = (this.#entrancesOfPort.get(destination.name) ?? []).filter(fits);
    const names = [...new Set(fitting.map(({ from }) => from.name))];
    return names.length > 1 ? boxOf("in", { kind: "entrances", name: names.join(" or ") }) : fitting[0]?.from;
  }
}
