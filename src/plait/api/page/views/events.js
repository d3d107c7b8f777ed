// Past problems and maintenance, and then the changes since the web UI was opened, the newest first.

import { href } from "../data/address.js";
import { keyOf } from "../data/cluster.js";
import { Empty, NoMatch, State, Table, clock, html, joined, selection, useLimit } from "../parts.js";
import { History } from "./history.js";

export const Events = (shared) =>
  html`<${History} history=${shared.history} search=${shared.address.q} /><${Changes} ...${shared} />`;

function Changes({ cluster, live, matches }) {
  const events = live.events.filter(({ row }) => cluster.covers(row));
  const [shown, more] = useLimit(
    events.filter(({ row }) => matches(row)),
    100,
  );
  if (!events.length) {
    return html`<${Empty} title="Nothing has changed yet">
      <p>Changes appear here while the web UI is open.</p>
      <code>plait events --follow</code>
    <//>`;
  }
  if (!shown.length) return html`<${NoMatch} />`;
  return html`<div class="card scrolls changes">
    <${Table} heads=${["Received", "Change", "Name", "State", "Details"]}>
      ${shown.map(
        ({ time, revision, action, changed, row }) => html`<tr key="${revision} ${keyOf(row)}">
          <td class="quiet">${clock(time)}</td><td>${row.kind} ${action}</td>
          <td><${Name} cluster=${cluster} row=${row} /></td>
          <td>${row.state && action !== "deleted" && html`<${State} state=${row.state} />`}</td>
          <td class="quiet">${detailsOf(row, changed)}</td>
        </tr>`,
      )}
    <//>
    ${more}
  </div>`;
}

function Name({ cluster, row }) {
  const label = cluster.label(row);
  return cluster.selectable(keyOf(row)) ? html`<a href=${href(selection(row))}>${label}</a>` : label;
}

function detailsOf(row, changed) {
  const owner = ["group", "router", "service", "address_group", "network"].find((field) => row[field]);
  const fields = changed.filter((field) => !["state", "reason", "details"].includes(field));
  return joined(
    owner && `${owner.replace("_", " ")} ${row[owner]}`,
    fields.length && `new ${fields.join(", ")}`,
    row.reason,
    row.details?.problems,
  );
}
