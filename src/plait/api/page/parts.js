// Small components that all views use.

import htm from "./vendor/htm.js";
import { h } from "./vendor/preact.js";
import { useState } from "./vendor/hooks.js";
import { href } from "./data/address.js";
import { keyOf, shownName } from "./data/cluster.js";

export const html = htm.bind(h);

export const counted = (count, noun) => `${count.toLocaleString("en")} ${noun}${count === 1 ? "" : "s"}`;
export const clock = (time) => new Date(time).toLocaleTimeString("en-GB");
const DATE = new Intl.DateTimeFormat("sv", { dateStyle: "short", timeStyle: "medium" });
export const dated = (time) => DATE.format(new Date(time));
export function duration(ms) {
  const [seconds, minutes] = [Math.floor(ms / 1000), Math.floor(ms / 60_000)];
  if (minutes < 1) return `${seconds} s`;
  return minutes < 60 ? `${minutes} min` : `${Math.floor(minutes / 60)} h ${minutes % 60} min`;
}
export const joined = (...parts) => parts.flat().filter(Boolean).join(" · ");

/** Return the change of the address that selects an object. */
export const selection = (row) => ({ select: keyOf(row) });

/** Return the change of the address that asks "why?". */
export const question = (asked) => ({ view: "why", from: null, to: null, port: null, protocol: null, ...asked });

/** Return the address that shows the logs of one or more names, as `plait logs` takes them. */
export const logsOf = (name, project) =>
  href({ view: "logs", logs: name, in: project || "default", tail: null, since: null, filter: null, select: null });

/** A state as a shape, so that no meaning depends on colour alone. */
export const Mark = ({ state }) => html`<i class="mark ${state}" role="img" aria-label=${state}></i>`;

export const State = ({ state }) => html`<span class="named"><i class="mark ${state}"></i>${state}</span>`;

/** A link that selects an object; only its `name` if the object is not visible. */
export function Link({ row, name = row && shownName(row) }) {
  if (!row) return html`<span>${name}</span>`;
  return html`<a class="named" href=${href(selection(row))} title=${row.title}>
    ${row.state && html`<${Mark} state=${row.state} />`}${name}
  </a>`;
}

export function Links({ rows, limit = 12 }) {
  const [shown, more] = useLimit(rows, limit);
  return html`<div class="links">${shown.map((row) => html`<${Link} row=${row} />`)}${more}</div>`;
}

/** Return the first items of a long list, and a button that shows more of them. */
export function useLimit(items, first) {
  const [limit, setLimit] = useState(first);
  const hidden = items.length - limit;
  const more = hidden > 0 && html`<button class="more" onClick=${() => setLimit(limit * 4)}>${hidden} more</button>`;
  return [items.slice(0, limit), more];
}

/** A message of Plait, with the 'plait …' and 'docker …' commands in it set as code, which one click selects. */
export function Message({ text }) {
  return text.split(/'((?:plait|docker) [^']+)'/).map((part, index) => (index % 2 ? command(part) : part));
}

function command(text) {
  const [, name, project] = text.match(/^plait logs (?!NAME)(\w\S*(?: \w\S*)*)(?: --tail \d+)?(?: --project (\S+))?$/) ?? [];
  return name ? html`<a href=${logsOf(name, project)} title="Show the logs"><code>${text}</code></a>` : html`<code>${text}</code>`;
}

export const Note = ({ text }) => text && html`<p class="quiet note"><${Message} text=${text} /></p>`;

export const Failure = ({ error }) =>
  error && html`<p class="failure" role="alert"><${Message} text=${error.message} /></p>`;

export const Empty = ({ title, children }) => html`<div class="empty"><h2>${title}</h2>${children}</div>`;

export const NoMatch = () =>
  html`<${Empty} title="Nothing matches"><a href=${href({ q: null, state: null })}>Show everything</a><//>`;

export function Table({ heads, children }) {
  return html`<table class="list">
    <thead><tr>${heads.map((head) => html`<th scope="col">${head}</th>`)}</tr></thead>
    <tbody>${children}</tbody>
  </table>`;
}

/** A table with a title. `cells` returns the cells of an item's row, which a phone shows below each other. */
export function Card({ title, about, heads, items, cells, error, warning, look = "application" }) {
  const [shown, more] = useLimit(items, 30);
  const row = (item) => html`<tr>${cells(item).map((cell, at) => html`<td data-head=${heads[at]}>${cell || null}</td>`)}</tr>`;
  return html`<section class="card stacks ${look}" aria-label=${title}>
    <div class="card-head"><h2>${title}</h2><small>${about}</small></div>
    <${Failure} error=${error} /><${Note} text=${warning} />
    ${shown.length > 0 && html`<${Table} heads=${heads}>${shown.map(row)}<//>`}
    ${more}
  </section>`;
}
