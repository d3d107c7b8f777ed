// The panel of the traffic view: the selected box or link, or else the drops and all that the view misses.

import { href } from "../data/address.js";
import { compare, unitsOf } from "../data/cluster.js";
import { linkKeyOf, sumOf } from "../data/graph.js";
import { serviceOf } from "../data/tally.js";
import { Mark, Message, counted, duration, html, joined, useLimit } from "../parts.js";
import { KINDS, inspection } from "../views/graph.js";
import { Facts } from "./facts.js";
import { Verdicts } from "./verdicts.js";

const UNWATCHED_MS = 30_000;
const SHOWN_SERVICES = 3;

export function EdgePanel(traffic) {
  const { address, graph, seen } = traffic;
  if (!address.edge) return html`<${Overview} ...${traffic} />`;
  const box = graph.boxes.find((each) => each.key === address.edge);
  const edges =
    graph.links.find((link) => link.key === address.edge)?.edges ??
    seen.edges.filter((edge) => [edge.key, linkKeyOf(edge)].includes(address.edge));
  const ends = (end) => [...new Set(edges.map((edge) => edge[end].name))];
  const title = (names) => html`<bdi>${names.length > 1 ? `${names.length} others` : names[0]}</bdi>`;
  const [caption, name, content] = box
    ? [KINDS[box.kind], html`<bdi>${box.name}</bdi>`, html`<${Box} box=${box} ...${traffic} />`]
    : edges.length
      ? [
          edges[0].verdict === "drop" ? "dropped traffic" : "allowed traffic",
          html`${title(ends("from"))} → ${title(ends("to"))}`,
          html`<${Verdicts} ...${traffic} edges=${edges} />`,
        ]
      : ["cleared, filtered out, or not seen yet", "No such traffic"];
  return html`<aside class="card selected" key=${address.edge} aria-label="Selection">
    <a class="close" href=${href({ edge: null })} aria-label="Close">×</a>
    <small>${caption}</small>
    <h2>${name}</h2>
    ${content}
  </aside>`;
}

/** Return all that the view misses, as `{title, text}`. */
export function gapsOf({ hosts, error, unsampled, saturated, incomplete, forgotten, unwatchedMs, watchedMs }) {
  const named = (names) => (names.length > 3 ? counted(names.length, "host") : names.join(", "));
  const silent = hosts?.silent ?? [];
  const returned = incomplete.filter((name) => !silent.some((each) => each.host === name));
  const silence = ([reason, own]) => ({
    title: `Nothing from ${named(own.map((each) => each.host))}`,
    text: `Traffic of endpoints there is missing, because ${reason}.`,
  });
  return [
    error && { title: "No observation", text: `${error.message}. Trying again.` },
    ...[...Map.groupBy(silent, (each) => each.reason)].map(silence),
    returned.length > 0 && { title: `A gap on ${named(returned)}`, text: "Traffic there was missed for a time." },
    unsampled > 0 && {
      title: `${counted(unsampled, "drop")} not sampled`,
      text: "The switches counted these packets, but did not report their ends.",
    },
    saturated.length > 0 && {
      title: `Only samples from ${named(saturated)}`,
      text: "Traffic there has exceeded what a host reports, so counts are too low and rare edges may be missing.",
    },
    forgotten > 0 && {
      title: `${counted(forgotten, "flow")} forgotten`,
      text: "The table is full, so it forgets the oldest flows of the busiest senders.",
    },
    watchedMs > 0 &&
      unwatchedMs > UNWATCHED_MS && {
        title: `Not watched for ${duration(unwatchedMs)}`,
        text: "The view was closed or not connected.",
      },
  ].filter(Boolean);
}

function Overview({ graph, seen }) {
  const dropped = graph.links.filter((link) => link.isDrop);
  const active = new Set(seen.edges.flatMap((edge) => [edge.from.key, edge.to.key]));
  const [quiet, more] = useLimit(
    seen.boxes.inner.filter((box) => !active.has(box.key)),
    12,
  );
  const gap = ({ title, text }) => html`<li><${Mark} state="degraded" />
    <div><b>${title}</b><p><small><${Message} text=${text} /></small></p></div></li>`;
  const gaps = gapsOf(seen);
  return html`<aside class="card" aria-label="Drops">
    <h2>${dropped.length ? "Dropped" : "No drops to show"}</h2>
    <${LinkList} links=${dropped} graph=${graph} />
    <p class="quiet">Select a line to see the rule that decided, or the rule that would allow it.</p>
    ${
      gaps.length > 0 &&
      html`<section aria-label="Missing"><h3>Missing</h3><ul class="entries">${gaps.map(gap)}</ul></section>`
    }
    ${
      quiet.length > 0 &&
      html`<section aria-label="No traffic seen"><h3>No traffic seen</h3>
        <div class="links quiet">${quiet.map((box) => html`<span>${box.name}</span>`)}${more}</div></section>`
    }
    <p class="keys legend">
      <span><i class="allow"></i>allowed</span><span><i class="drop"></i>dropped</span>
      <span><i class="idle"></i>open, no traffic</span>
    </p>
  </aside>`;
}

function Box({ box, graph, seen: { boxes } }) {
  const entrances = boxes.entrances.filter(({ from, to }) => [from.key, to.key].includes(box.key));
  const behind = entrances.flatMap(({ to, port }) => boxes.portsOf(to).filter(({ name }) => name === port));
  const isEntrance = box.side === "in" && box.kind !== "device";
  const ports = unitsOf(isEntrance ? behind : boxes.portsOf(box));
  const facts = {
    [isEntrance ? "Forwards to" : "Endpoints"]: ports.sort((one, other) => compare(one.name, other.name)),
    Services: boxes.servicesOf(box),
    Entrances: box.side === "inner" && [...new Set(entrances.map(({ from }) => from.name))],
  };
  const section = (title, end) => {
    const links = graph.links.filter((link) => link[end] === box.key && link.edges.length);
    return links.length > 0 && html`<section><h3>${title}</h3><${LinkList} links=${links} graph=${graph} /></section>`;
  };
  return html`${section("Incoming", "to")}${section("Outgoing", "from")}
    ${ports.length > 0 && html`<section><${Facts} facts=${facts} /></section>`}`;
}

function LinkList({ links, graph }) {
  const [shown, more] = useLimit(links, 8);
  const name = (key) => html`<bdi>${graph.boxes.find((box) => box.key === key).name}</bdi>`;
  const entry = ({ key, from, to, isDrop, edges }) => {
    const services = [...new Set(edges.map(serviceOf))];
    const hidden = services.length - SHOWN_SERVICES;
    return html`<li key=${key}>
      <${Mark} state=${isDrop ? "drop" : "allow"} />
      <div><a href=${href(inspection(key))}>${name(from)} → ${name(to)}</a>
        <p><small>${joined(services.slice(0, SHOWN_SERVICES), hidden > 0 && `${hidden} more`)}</small></p></div>
      <small>${sumOf(edges).toLocaleString("en")}×</small>
    </li>`;
  };
  return html`<ul class="entries">${shown.map(entry)}</ul>${more}`;
}
