// The fields of the form "Why?" as a request. The command works in one project, and the web UI may show all.

import { projectPath } from "./api.js";

const ADDRESS = /^[\d.]+$|:/;

/** Return the `project` and `path` of a question and the `command` that asks the same, or an `error`. */
export function requestOf(cluster, { from, to, port, protocol }) {
  try {
    const sender = endpoint(cluster, from);
    const isOutside = !sender && ADDRESS.test(from);
    const { owner, ends, ...more } = isOutside ? fromOutside(cluster, from, to) : fromInside(cluster, sender ?? stopped(cluster, from, to), from, to);
    const project = owner?.project ?? cluster.project ?? cluster.projects[0] ?? "default";
    const options = Object.entries({ ...more, port, protocol }).filter(([, value]) => value);
    const flags = options.flatMap(([option, value]) => [`--${option.replace("_", "-")}`, value]);
    const command = ["plait", "-p", project, "why", ...Object.values(ends), ...flags].map(shellWord).join(" ");
    return { project, command, path: projectPath(project, "why", { ...ends, ...Object.fromEntries(options) }) };
  } catch (error) {
    return { error };
  }
}

/** Return a sender that has no port. The server knows whether it is a stopped container or a typo. */
const stopped = (cluster, name, to) => ({ name, addresses: [], project: cluster.project ?? endpoint(cluster, to)?.project ?? "default" });

function fromInside(cluster, sender, from, to) {
  const named = (kind) => cluster.named(kind, to, sender.project);
  const containers = containersOf(cluster, to).filter((each) => each.project === sender.project || each.name !== to);
  const receiver = named("port") ?? named("service") ?? containers[0];
  // The command knows endpoints of another project only by their addresses.
  const target = receiver?.project === sender.project ? receiver.name : receiver?.addresses[0];
  const ends = { from: sender.name, to: target ?? to };
  return { owner: sender, ends, from_address: sender.addresses.includes(from) && from };
}

/** The command finds the floating IP or published port of a name. Its only argument is the target. */
function fromOutside(cluster, client, to) {
  const spellings = (row) => [row.name, `${row.project}/${row.name}`];
  const service = cluster.all("service").find((each) => spellings(each).includes(to));
  const receiver = ADDRESS.test(to) ? null : (endpoint(cluster, to) ?? service);
  const owner = receiver ?? cluster.all("floating").find((each) => each.address === to);
  return { owner, ends: { from: receiver?.name ?? to }, from_outside: client };
}

/** Return the endpoint with this NAME, PROJECT/NAME or address, if there is one. Throws if there are several. */
function endpoint(cluster, text) {
  const spellings = (port) => [port.name, `${port.project}/${port.name}`, ...port.addresses];
  const found = cluster.all("port").filter((port) => spellings(port).includes(text));
  if (!found.length) found.push(...containersOf(cluster, text));
  if (found.length < 2) return found[0];
  const choices = found.slice(0, 3).map((port) => cluster.label(port));
  throw new Error(`several endpoints are '${text}': write ${choices.join(" or ")}`);
}

/** Return a port of each project that has a container or a service of Compose like this, under that name. */
function containersOf(cluster, text) {
  const found = cluster.all("port").flatMap((port) => {
    const names = [port.container, port.workload, port.workload?.split("/").at(-1)];
    const name = names.find((each) => each && [each, `${port.project}/${each}`].includes(text));
    return name ? [[port.project, { ...port, name }]] : [];
  });
  return [...new Map(found).values()];
}

/** Return the fields of the form that ask about an observed flow; null if no such question exists. */
export function questionOf(cluster, project, { source, destination, protocol, reason }) {
  if (protocol === "arp" || !(source.name || destination.name)) return null;
  const label = (end) => (end.name ? cluster.label({ ...end, project }) : (end.domain ?? end.address));
  // Two names would ask about IPv4.
  const to = source.name && destination.name && source.address.includes(":") ? destination.address : label(destination);
  if (reason === "name_refused") return { from: label(source), to, port: 443 };
  return { from: source.name ? label(source) : source.address, to, port: destination.port, protocol };
}

const shellWord = (word) => (/^[\w.:/-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`);
