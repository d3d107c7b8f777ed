// "Who may reach it?": the answer of `plait who`, by kind of traffic.

import { projectPath, useResource } from "../data/api.js";
import { compare, containerRef } from "../data/cluster.js";
import { Failure, Link, Mark, Note, html, useLimit } from "../parts.js";
import { trafficOf } from "../views/rules.js";

const LAST_PORT = 65535;

export function Who({ cluster, port }) {
  const ref = encodeURIComponent(containerRef(port) ?? port.id);
  const { value, error, warning } = useResource(projectPath(port.project, `ports/${ref}/who`), cluster);
  const grants = value ? grantsOf(value) : [];
  const notes = value ? [value.reason ?? (!grants.length && "Nobody."), ...value.notes, warning] : [!error && "Asking …"];
  return html`<section aria-label="Who may reach it">
    <h3>Who may reach it</h3>
    <${Failure} error=${error} />
    <ul class="entries">
      ${grants.map((grant) => html`<${Grant} cluster=${cluster} project=${port.project} ...${grant} />`)}
    </ul>
    ${notes.filter(Boolean).map((text) => html`<${Note} text=${text} />`)}
  </section>`;
}

/** Return the `names` of the clients for each `traffic` that one rule or default allows. */
function grantsOf({ sources, outside }) {
  const outsider = ({ clients, without }) =>
    `${clients} outside${without.length ? `, except ${without.join(", ")}` : ""}`;
  const deciderOf = ({ rule, group }) =>
    rule ? `rule ${rule} of ${group}` : group ? `default of ${group}` : "by default";
  const single = [...outside, ...sources].flatMap((client) =>
    [...Map.groupBy(client.allowed, deciderOf)].map(([decider, allowed]) => ({
      name: client.container ?? client.name ?? client.address ?? outsider(client),
      traffic: inShort(allowed),
      decider,
    })),
  );
  return [...Map.groupBy(single, ({ traffic, decider }) => `${traffic} ${decider}`).values()].map((equal) => ({
    ...equal[0],
    names: [...new Set(equal.map((each) => each.name))].sort(compare),
  }));
}

/** Return "tcp 80, udp 53", or "everything but tcp 22" if all other protocols pass. */
function inShort(allowed) {
  const others = allowed.find((each) => each.protocol === "other");
  if (!others) return allowed.map(trafficOf).join(", ");
  const missing = others.besides.flatMap((protocol) => {
    const ranges = allowed.filter((each) => each.protocol === protocol).map((each) => each.ports ?? `0-${LAST_PORT}`);
    return ranges.length ? [...gaps(ranges)].map((ports) => trafficOf({ protocol, ports })) : protocol;
  });
  return missing.length ? `everything but ${missing.join(", ")}` : "everything";
}

/** Yield the ranges of ports that lie between ranges like "22" and "80-90". */
function* gaps(ranges) {
  const bounds = ranges.toSorted(compare).map((range) => range.split("-").map(Number));
  let next = 0;
  for (const [first, last = first] of [...bounds, [LAST_PORT + 1]]) {
    if (first > next) yield first - 1 > next ? `${next}-${first - 1}` : `${next}`;
    next = last + 1;
  }
}

function Grant({ cluster, project, traffic, decider, names }) {
  const [shown, more] = useLimit(names, 6);
  const portOf = (name) => cluster.named("port", name, project) ?? cluster.of({ project, name }, "port", "container")[0];
  const link = (name) => html`<${Link} row=${portOf(name)} name=${name} />`;
  return html`<li>
    <${Mark} state="allow" />
    <div>
      <b>${traffic}</b>
      <p><small>${decider}</small></p>
      <div class="links">${shown.map(link)}${more}</div>
    </div>
  </li>`;
}
