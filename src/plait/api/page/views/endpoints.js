// All endpoints as a table.

import { go, href } from "../data/address.js";
import { bySeverity, compare, keyOf } from "../data/cluster.js";
import { Empty, NoMatch, State, Table, html, selection, useLimit } from "../parts.js";

const HEADS = {
  name: "Name",
  state: "State",
  addresses: "Addresses",
  network: "Network",
  host: "Host",
  groups: "Security groups",
};

export function Endpoints({ address, cluster, matches }) {
  const { sort = "state" } = address;
  const field = sort.replace(/^-/, "");
  const text = (port) => (field === "name" ? cluster.label(port) : String(port[field] ?? ""));
  const ports = cluster
    .all("port")
    .filter(matches)
    .sort(field === "state" ? bySeverity : (one, other) => compare(text(one), text(other)));
  const [shown, more] = useLimit(sort === field ? ports : ports.reverse(), 100);
  if (!cluster.all("port").length) {
    return html`<${Empty} title="No endpoints yet"><code>plait port create web-1 --network web</code><//>`;
  }
  if (!ports.length) return html`<${NoMatch} />`;
  const heads = Object.entries(HEADS).map(
    ([name, label]) => html`<button class="sort" onClick=${() => go({ sort: sort === name ? `-${name}` : name })}>
      ${label}${name === field && (sort === field ? " ↓" : " ↑")}</button>`,
  );
  return html`<div class="card scrolls">
    <${Table} heads=${heads}>
      ${shown.map(
        (port) => html`<tr key=${port.id} aria-current=${keyOf(port) === address.select}>
          <td><a href=${href(selection(port))}>${cluster.label(port)}</a> <bdi class="quiet">${port.title}</bdi></td>
          <td title=${port.reason}><${State} state=${port.state} /></td>
          <td class="mono">${port.addresses.join(" ")}</td>
          <td>${port.network}</td><td>${port.host}</td><td>${port.groups.join(", ")}</td>
        </tr>`,
      )}
    <//>
    ${more}
  </div>`;
}
