// The rows of the topology with indexes, and the search in them.

const WORST_FIRST = ["dead", "error", "held", "degraded", "unknown", "down", "silent", "up", "ok"];
const OWN_PROJECT = "plait";
const OWN_ROUTER = /^docker-[0-9a-f]{8}$/;
const SELECTABLE = ["port", "service", "network", "host", "router", "group"];

/** Compare names as people do: h2 comes before h10. */
export const compare = new Intl.Collator("en", { numeric: true }).compare;
export const bySeverity = (one, other) => WORST_FIRST.indexOf(one.state) - WORST_FIRST.indexOf(other.state);
/** Return a floating IP's address, or a published port with the addresses that it is limited to. */
export function entranceOf({ address, published, listen = [] }) {
  if (!listen.length || listen.some((each) => ["0.0.0.0", "::"].includes(each))) return address ?? published;
  return listen.map((each) => `${each.includes(":") ? `[${each}]` : each}:${published}`).join(", ");
}
export const keyOf = (row) => `${row.kind}:${row.id}`;
/** Return the name by which users know an object: a port goes by its container. */
export const shownName = (row) => row.container ?? row.of_device ?? row.name;
/** Return one port for each container, and all other ports. */
export const unitsOf = (ports) => [
  ...Map.groupBy(ports, (port) => (port.container ? `${port.host} ${port.container}` : shownName(port))).values(),
].map((own) => own.toSorted(bySeverity)[0]);
/** Return the name that means all ports of a port's container in requests; nothing for other ports. */
export const containerRef = ({ container, host }) => container && `container:${container}${host ? `@${host}` : ""}`;

const qualified = (project, name) => (project && !name.includes("/") ? `${project}/${name}` : name);

/** The objects of one project, or of all if `project` is undefined. Lists are sorted by name. */
export class Cluster {
  #kinds;
  #indexes = new Map();

  constructor(rows, project, verdict) {
    this.project = project;
    this.projects = [...new Set(rows.map((row) => row.project))].filter(Boolean).sort(compare);
    this.isMixed = !project && this.projects.length > 1;
    const own = rows
      .filter((row) => this.covers(row))
      .sort((one, other) => compare(shownName(one), shownName(other)));
    this.#kinds = Map.groupBy(own, (row) => row.kind);
    this.problems = verdict?.problems ?? [];
    this.accepted = (verdict?.accepted ?? []).filter((problem) => this.covers(problem));
    this.#kinds.set("host", this.all("host").map((host) => this.#withoutAccepted(host)));
    this.#complete(this.problems);
  }

  /** Return a host as ok if all its problems are accepted. Only the verdict knows that. */
  #withoutAccepted(host) {
    const isOwn = ({ kind, name }) => kind === "host" && name === host.name;
    const isOk = host.state === "degraded" && this.accepted.some(isOwn) && !this.problems.some(isOwn);
    return isOk ? { ...host, state: "ok" } : host;
  }

  /** Whether Plait has created an object for itself. One that is failing has to be seen, and does not count. */
  isPlumbing(row) {
    if (this.project === OWN_PROJECT || row.state === "error") return false;
    return row.project === OWN_PROJECT || row.auxiliary || (row.kind === "router" && OWN_ROUTER.test(row.name));
  }

  /** Return the ports that a site, a floating IP or a published port forwards to. */
  behind({ port, service, project }) {
    const names = service ? this.of({ project, name: service }, "backend", "service").map((each) => each.name) : [port];
    return names.flatMap((name) => this.named("port", name, project) ?? []);
  }

  /** Return the sites that a port serves. */
  sitesOf(port) {
    const services = this.of(port, "backend", "name").map(({ project, service }) => ({ project, name: service }));
    return services.flatMap((service) => this.of(service, "http-route", "service"));
  }

  /** Give ports and services their addresses and ports `outside`, and services the state of their problem. */
  #complete(problems) {
    const ofServices = problems.filter((each) => each.kind === "service");
    const problemOf = new Map(ofServices.map((each) => [qualified(each.project, each.name), each]));
    const completed = (row) => {
      const ways = [...this.of(row, "floating"), ...this.of(row, "published")];
      const problem = row.kind === "service" && problemOf.get(qualified(row.project, row.name));
      if (!ways.length && !problem) return row;
      const state = problem && { state: problem.severity === "error" ? "error" : "degraded", reason: problem.text };
      return { ...row, outside: ways.map(entranceOf), ...state };
    };
    for (const kind of ["port", "service"]) this.#kinds.set(kind, this.all(kind).map(completed));
  }

  covers(row) {
    return !this.project || !row.project || row.project === this.project;
  }

  all(kind) {
    return this.#kinds.get(kind) ?? [];
  }

  /** Return the object that a project calls `name`; hosts have no project. */
  named(kind, name, project) {
    return name ? this.#index(kind, "name").get(qualified(project, name))?.[0] : undefined;
  }

  /** Return the objects of a kind whose `field` names `owner`, such as the ports of a network. */
  of(owner, kind, field = owner.kind) {
    return this.#index(kind, field).get(qualified(owner.project, owner.name)) ?? [];
  }

  /** Return the other ports of a port's container or device. */
  beside(port) {
    const { id, project, host } = port;
    const field = ["container", "of_device"].find((each) => port[each]);
    const namesakes = field ? this.of({ project, name: port[field] }, "port", field) : [];
    return namesakes.filter((each) => each.host === host && each.id !== id);
  }

  /** Return the object with this `keyOf`, if it can be selected. */
  selectable(key) {
    const [kind] = key.split(":");
    return SELECTABLE.includes(kind) ? this.all(kind).find((row) => keyOf(row) === key) : undefined;
  }

  /** Return the object that has the text as its name or address, or else the first that matches it. */
  search(q) {
    const found = SELECTABLE.flatMap((kind) => this.all(kind)).filter(matcher({ q }));
    return found.find((row) => row.name === q || row.addresses?.includes(q) || row.outside?.includes(q)) ?? found[0];
  }

  /** Return an object's name on the screen, with its project if several are shown. */
  label(row) {
    return this.isMixed ? qualified(row.project, shownName(row)) : shownName(row);
  }

  #index(kind, field) {
    const name = `${kind} ${field}`;
    if (!this.#indexes.has(name)) {
      const index = new Map();
      for (const row of this.all(kind)) {
        for (const value of [row[field] ?? []].flat()) {
          const key = field === "host" ? value : qualified(row.project, value);
          if (!index.has(key)) index.set(key, []);
          index.get(key).push(row);
        }
      }
      this.#indexes.set(name, index);
    }
    return this.#indexes.get(name);
  }
}

/** Return a test of whether a row has the `state` and all words of `q`. */
export function matcher({ q = "", state }) {
  const words = q.toLowerCase().split(/\s+/).filter(Boolean);
  return (row) => (!state || row.state === state) && words.every((word) => hasWord(row, word));
}

const texts = new WeakMap();

/** Ids and MACs are random hex digits: a word like "db" would find some by chance. */
function hasWord(row, word) {
  if (!texts.has(row)) {
    const { id, kind, mac, ...fields } = row;
    texts.set(row, textOf(fields).toLowerCase());
  }
  return texts.get(row).includes(word) || row.id === word || (word.includes(":") && row.mac?.includes(word));
}

function textOf(value) {
  if (typeof value === "string") return value;
  return value ? Object.values(value).map(textOf).join(" ") : "";
}
