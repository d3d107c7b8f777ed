// The boxes of the traffic graph. The server folds the ends of flows into nodes; this file puts each node on a side
// of the graph, and adds the entrances: floating IPs and published ports.

const OUTSIDE = ["domain", "address", "internet"];
const MAX_SINGLES = 12;
const MANY_RECEIVERS = /^(22[4-9]|23\d|255)\.|^ff[0-9a-f]{2}:/;
const PRIVATE = /^(10\.|192\.168\.|172\.(1[6-9]|2\d|3[01])\.|f[cd][0-9a-f]{2}:)/;

const boxOf = (side, { kind, name }) => ({ key: `${side} ${kind} ${name}`, side, kind, name });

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
    const inner = this.#folded(nodes).map((node) => [boxOf("inner", node), node.ports]);
    this.inner = inner.map(([box]) => box);
    this.#members = new Map(inner.map(([box, ports]) => [box.key, ports]));
    this.#boxOfPort = new Map(inner.flatMap(([box, ports]) => ports.map((name) => [name, box])));
    this.#hasPeers = this.#own("peering").some((each) => each.state === "joined");
    /** Each entrance with each endpoint behind it, as `{from, to, row, port}`. */
    this.entrances = [...this.#own("floating"), ...this.#own("published")].flatMap((row) => {
      const from = boxOf("in", { kind: row.kind, name: row.address ?? row.published });
      const targets = this.#targetsOf(row).filter((port) => this.#boxOfPort.has(port));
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
    return {
      ...sample,
      from: OUTSIDE.includes(from.kind) ? (this.#entranceOf(sample) ?? boxOf("in", from)) : inner(from, source),
      to: OUTSIDE.includes(to.kind) ? boxOf("out", destinationOf(sample)) : inner(to, destination),
    };
  }

  /** Return the endpoints of a box. */
  portsOf({ key }) {
    return (this.#members.get(key) ?? []).flatMap((name) => this.#cluster.named("port", name, this.#project) ?? []);
  }

  /** Return the load-balanced services that have a backend in a box. */
  servicesOf(box) {
    const backends = this.portsOf(box).flatMap((port) => this.#cluster.of(port, "backend", "name"));
    const names = new Set(backends.map((backend) => backend.service));
    return [...names].flatMap((name) => this.#cluster.named("service", name, this.#project) ?? []);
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

  #targetsOf({ port, service, project }) {
    return service
      ? this.#cluster.of({ project, name: service }, "backend", "service").map((each) => each.name)
      : [port];
  }

  /** A switch reports a packet after its translation, so the entrance follows from the endpoint and the port. */
  #entranceOf({ source, destination, protocol }) {
    if (this.#hasPeers && PRIVATE.test(source.address)) return null;
    const fits = ({ row }) =>
      row.kind === "floating" ||
      (row.published.endsWith(`/${protocol}`) && (row.service || row.target_port === destination.port));
    const fitting = (this.#entrancesOfPort.get(destination.name) ?? []).filter(fits);
    const names = [...new Set(fitting.map(({ from }) => from.name))];
    return names.length > 1 ? boxOf("in", { kind: "entrances", name: names.join(" or ") }) : fitting[0]?.from;
  }
}
