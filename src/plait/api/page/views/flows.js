// All flows and drops as a table. Its order holds while the pointer or the focus is in it, so no link moves away.

import { useRef, useState } from "../vendor/hooks.js";
import { go, href } from "../data/address.js";
import { compare } from "../data/cluster.js";
import { nameOf, serviceOf } from "../data/tally.js";
import { Table, clock, counted, html, useLimit } from "../parts.js";
import { inspection, touches } from "./graph.js";

const byText = (text) => (one, other) => compare(text(one), text(other));
const COLUMNS = {
  time: ["Last seen", (one, other) => compare(other.time, one.time)],
  verdict: ["Verdict", (one, other) => compare(other.verdict, one.verdict)],
  source: ["From", byText((flow) => nameOf(flow.source))],
  destination: ["To", byText((flow) => nameOf(flow.destination))],
  service: ["Port", byText(serviceOf)],
  count: ["Count", (one, other) => other.count - one.count],
  cause: ["Decided by", byText((flow) => flow.text)],
  host: ["Host", byText((flow) => flow.host)],
};

export function Flows({ address, flows, graph }) {
  const selected = graph.links.filter((link) => touches(link, address.edge) && !link.edges.some(isChosen));
  const edges = new Set(selected.flatMap((link) => link.edges.map((edge) => edge.key)));
  const newestFirst = flows.filter((flow) => !selected.length || edges.has(flow.edge)).reverse();
  const order = Object.hasOwn(COLUMNS, address.order) ? address.order : null;
  if (order) newestFirst.sort(COLUMNS[order][1]);
  // The URL can't name the view, because it changes a moment before `address` and `flows` do.
  const view = JSON.stringify({ ...address, edge: selected.length ? address.edge : undefined });
  const [held, holds] = useHeld(newestFirst, view);
  const [shown, more] = useLimit(held, 50);

  function isChosen(edge) {
    return edge.key === address.edge;
  }

  const heads = Object.entries(COLUMNS).map(
    ([name, [label]]) => html`<button class="sort" onClick=${() => go({ order: order === name ? null : name })}>
      ${label}${name === order && " ↓"}</button>`,
  );
  const waiting = newestFirst.length - held.length;
  return html`<div class="flows" role="region" aria-label="Flows" ...${holds}>
    <p class="quiet">
      ${counted(held.length, "flow")}${selected.length > 0 && " of the selection"}${!order && ", the newest first"}
      ${waiting > 0 && html` · <b>${waiting.toLocaleString("en")} more</b> when you leave the table`}
    </p>
    <div class="scrolls">
      <${Table} heads=${heads}>
        ${shown.map((flow) => html`<${Flow} key=${flow.key} flow=${flow} isChosen=${flow.edge === address.edge} />`)}
      <//>
      ${more}
    </div>
  </div>`;
}

/** Return the flows in the order that they had when the pointer or the keyboard came, and the handlers for that. */
function useHeld(flows, view) {
  const [by, setBy] = useState({});
  const kept = useRef({});
  const holds = {
    onPointerEnter: () => setBy((before) => ({ ...before, pointer: true })),
    onPointerLeave: () => setBy((before) => ({ ...before, pointer: false })),
    onfocusin: ({ target }) => setBy((before) => ({ ...before, keyboard: target.matches(":focus-visible") })),
    onfocusout: () => setBy((before) => ({ ...before, keyboard: false })),
  };
  if (!(by.pointer || by.keyboard) || kept.current.view !== view) kept.current = { view, flows };
  const current = new Map(flows.map((flow) => [flow.key, flow]));
  return [kept.current.flows.flatMap((flow) => current.get(flow.key) ?? []), holds];
}

function Flow({ flow, isChosen }) {
  const { source, destination, verdict, allowedAt, time, count, text, host } = flow;
  const end = (each) => html`<td title=${`${nameOf(each)} ${each.address === nameOf(each) ? "" : each.address}`}>
    <bdi>${nameOf(each)}</bdi></td>`;
  return html`<tr data-verdict=${verdict} data-past=${Boolean(allowedAt)} aria-current=${isChosen}>
    <td class="quiet">${clock(time)}</td>
    <td><span class="named"><i class="mark ${verdict}"></i>${verdict === "drop" ? "dropped" : "allowed"}</span></td>
    ${end(source)}${end(destination)}
    <td>${serviceOf(flow)}</td><td>${count.toLocaleString("en")}</td>
    <td title=${text}><a href=${href(inspection(flow.edge))}>${text}</a></td><td class="quiet">${host}</td>
  </tr>`;
}
