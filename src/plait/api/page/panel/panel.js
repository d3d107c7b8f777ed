// The right side: the selected object, or else the problems.

import { href } from "../data/address.js";
import { shownName } from "../data/cluster.js";
import { startOf, titleOf } from "../data/history.js";
import { columnsOf, placer } from "../data/layout.js";
import { Links, Mark, Note, dated, html, joined, question, selection, useLimit } from "../parts.js";
import { Facts, factsOf } from "./facts.js";
import { Foreign } from "./foreign.js";
import { Traffic } from "./traffic.js";
import { Who } from "./who.js";

const HINT = "Select an endpoint to see who may reach it, and its connections and drops as they happen.";
const CAPTIONS = { port: "endpoint", group: "security group", service: "load-balanced service" };
const KEYS = [
  ["/", "search"],
  ["0–7", "views"],
  ["↑↓←→", "move"],
  ["Enter", "select"],
  ["Esc", "clear"],
];

export function Panel({ address, cluster, history, live, problems, verdict }) {
  if (!address.select) {
    const isUnknown = live.outage || verdict.error || !verdict.value;
    return html`<${Attention} ...${{ problems, history, isUnknown }} accepted=${cluster.accepted} />`;
  }
  const row = cluster.selectable(address.select);
  const { caption, name, facts } = row
    ? {
        caption: joined(CAPTIONS[row.kind] ?? row.kind, row.project),
        name: shownName(row),
        facts: factsOf(cluster, row),
      }
    : (cellOf(cluster, address) ?? { name: "Not found", caption: "deleted, or of another project", facts: {} });
  return html`<aside class="card selected" key=${address.select} aria-label="Selection">
    <a class="close" href=${href({ select: null })} aria-label="Close">×</a>
    <small>${caption}</small>
    <h2>${name}</h2>
    <${Facts} facts=${facts} />
    ${row?.kind === "network" && !row.external && html`<${Foreign} network=${row} />`}
    ${row?.addresses && html`<${Questions} label=${cluster.label(row)} canSend=${row.kind === "port"} />`}
    ${row?.kind === "port" && [Who, Traffic].map((Section) => html`<${Section} cluster=${cluster} port=${row} />`)}
  </aside>`;
}

function Questions({ label, canSend }) {
  return html`<div class="actions">
    ${canSend && html`<a class="button" href=${href(question({ from: label }))}>Can it reach …?</a>`}
    <a class="button" href=${href(question({ to: label }))}>Can … reach it?</a>
  </div>`;
}

/** Describe a selection like `cell:NETWORK:COLUMN`; without a network it is the whole column. */
function cellOf(cluster, { select, by }) {
  const [, id, name] = select.match(/^cell:([^:]*):(.*)$/s) ?? [];
  const columns = columnsOf(cluster, by);
  const column = columns.find((each) => each.name === name);
  const network = cluster.selectable(`network:${id}`);
  if (!column || (id && !network)) return null;
  const columnOf = placer(columns);
  const ports = (network ? cluster.of(network, "port") : cluster.all("port")).filter(
    (port) => columnOf(port) === column,
  );
  return {
    caption: network ? `network ${network.name}` : "all networks",
    name,
    facts: { Hosts: column.hosts, Endpoints: ports },
  };
}

function Attention({ problems, accepted, history, isUnknown }) {
  const maintenance = history.maintenance?.filter(({ state }) => state === "active") ?? [];
  const [shown, more] = useLimit(problems, 20);
  const calm = isUnknown ? "New problems are not visible" : "Nothing needs attention";
  return html`<aside class="card" aria-label="Problems" data-first=${problems.length + maintenance.length > 0}>
    <h2>${problems.length ? "Needs attention" : calm}</h2>
    ${!problems.length && html`<p class="quiet">${HINT}</p>`}
    <ul class="problems">
      ${shown.map(
        ({ state, title, subject, rows, reasons, own }) => html`<li>
          <h3 class="named">
            <${Mark} state=${state} />${subject ? html`<a href=${href(selection(subject))}>${title}</a>` : title}
          </h3>
          ${startOf(history, own) && html`<small>since ${dated(startOf(history, own))}</small>`}
          ${reasons.map((text) => html`<${Note} text=${text} />`)}
          <${Links} rows=${rows} limit=${6} />
        </li>`,
      )}
    </ul>
    ${more}
    ${maintenance.map(
      ({ object, until, reason }) =>
        html`<p>${joined(`Maintenance of ${titleOf(object)}`, until && `until ${dated(until)}`, reason)}</p>`,
    )}
    ${accepted.map(
      ({ code, object, until, reason, text }) => html`<p class="quiet" title=${text}>
        ${joined(`Accepted: ${code} of ${object}`, until && `until ${dated(until)}`, reason)}
      </p>`,
    )}
    <p class="keys">${KEYS.map(([key, effect]) => html`<span><kbd>${key}</kbd> ${effect}</span>`)}</p>
  </aside>`;
}
