// The traffic graph. Lines are SVG; boxes and labels are links above them. A dropped link is dashed, ends in a bar
// instead of an arrow, and has a cross in its label.

import { useLayoutEffect, useRef, useState } from "../vendor/hooks.js";
import { go, href } from "../data/address.js";
import { bySeverity, unitsOf } from "../data/cluster.js";
import { Geometry } from "../data/geometry.js";
import { sumOf } from "../data/graph.js";
import { serviceOf } from "../data/tally.js";
import { Mark, counted, html, joined } from "../parts.js";

const MAX_LABELS = 10;

export const KINDS = {
  group: "group",
  container: "container",
  service: "service",
  network: "network",
  port: "endpoint",
  device: "laptop or phone",
  "http-route": "visitors by HTTPS",
  proxy: "sites for devices",
  floating: "floating IP",
  published: "published port",
  entrances: "one of these entrances",
  domain: "DNS name",
  address: "address",
  internet: "any public address",
  multicast: "or broadcast",
  unknown: "no endpoint has it",
  rest: "filter to see them",
};

/** Return the change of the address that selects a box, a link or an edge by its key. */
export const inspection = (key) => ({ edge: key, select: null });

export function Graph({ address, graph: { boxes, links }, placement, seen, watcher }) {
  const [area, available] = useSize();
  const [pointed, point] = useState(null);
  const geometry = new Geometry(placement, available, links);
  const names = new Map(boxes.map((box) => [box.key, box.name]));

  const near = (key) => links.filter((link) => touches(link, key));
  const [ofPointer, ofSelection] = [near(pointed), near(address.edge)];
  const lit = [ofPointer, ofSelection, links].find((each) => each.length) ?? [];
  const litKeys = new Set(lit.flatMap((link) => [link.key, link.from, link.to]));
  // A box lists the ports that it serves, so in a large graph only drops and the links in focus need labels.
  const inFocus = [links, ofSelection, ofPointer].filter((each) => each.length <= MAX_LABELS).flat();
  const labelled = new Set([...links.filter((link) => link.isDrop), ...inFocus.filter((link) => link.edges.length)]);
  const routeOf = new Map(
    [...new Set([...labelled, ...links])].map((link) => [link, geometry.route(link, labelled.has(link))]),
  );
  const routes = links
    .toSorted((one, other) => one.isDrop - other.isDrop)
    .map((link) => ({ link, ...routeOf.get(link) }));
  const incoming = Map.groupBy(
    links.filter((link) => !link.isDrop),
    (link) => link.to,
  );
  /** Return the attributes of a link that selects `key`. Arrow keys reach these links; Tab skips them. */
  const selects = (key) => ({
    href: href(inspection(key)),
    tabindex: -1,
    "aria-current": key === address.edge,
    "data-faint": !litKeys.has(key),
    onPointerEnter: () => point(key),
    onPointerLeave: () => point(null),
    onFocus: () => point(key),
    onBlur: () => point(null),
  });
  const titles = ["From outside", `Project ${watcher.project}`, "To outside"];
  const size = { width: geometry.width, height: geometry.height };
  return html`<div class="graph" ref=${area} tabindex="0" role="group"
    aria-label="Graph: arrow keys move, Enter selects">
    <div class="canvas" style=${pixels(size)}>
      ${geometry.bands.map((band, index) => html`<div class="band" style=${pixels(band)}>${titles[index]}</div>`)}
      <svg ...${size} aria-hidden="true">
        <${Ends} />
        ${routes.map((route) => route.path && html`<${Line} key=${route.link.key} ...${route} selects=${selects} />`)}
      </svg>
      ${boxes.map(
        (box) => html`<a key=${box.key} class="box ${box.side}" data-kind=${box.kind} title=${box.name}
          style=${pixels(geometry.box(box.key))} ...${selects(box.key)}>
          <${Box} box=${box} boxes=${seen.boxes} links=${incoming.get(box.key) ?? []} /></a>`,
      )}
      ${routes.map(
        ({ link, label }) =>
          link.edges.length > 0 &&
          html`<${Label} key=${link.key} link=${link} label=${label} names=${names} selects=${selects} />`,
      )}
    </div>
  </div>`;
}

export const touches = (link, key) =>
  [link.key, link.from, link.to].includes(key) || link.edges.some((edge) => edge.key === key);

const pixels = (sizes) => Object.fromEntries(Object.entries(sizes).map(([name, size]) => [name, `${size}px`]));
const classOf = (link) => (link.isDrop ? "drop" : link.edges.length ? "allow" : "idle");

function useSize() {
  const area = useRef();
  const [width, setWidth] = useState(0);
  const [height, setHeight] = useState(0);
  useLayoutEffect(() => {
    const measure = () => {
      setWidth(area.current.clientWidth);
      setHeight(area.current.offsetHeight);
    };
    const observer = new ResizeObserver(measure);
    observer.observe(area.current);
    measure();
    return () => observer.disconnect();
  }, []);
  return [area, { width, height }];
}

function Ends() {
  const end = (name, shape) => html`<marker id="end-${name}" class=${name} markerUnits="userSpaceOnUse"
    markerWidth="8" markerHeight="10" refX="7" refY="5" orient="auto"><path d=${shape} /></marker>`;
  const arrow = "M0,1 L8,5 L0,9 Z";
  return html`<defs>${end("allow", arrow)}${end("idle", arrow)}${end("drop", "M4,0 H7 V10 H4 Z")}</defs>`;
}

function Line({ link, path, selects }) {
  const { onPointerEnter, onPointerLeave, "data-faint": isFaint } = selects(link.key);
  const width = 1.25 + Math.min(1.5, Math.floor(Math.log10(1 + sumOf(link.edges))) / 2);
  return html`<g class="line ${classOf(link)}" data-key=${link.key} data-faint=${isFaint}
    onPointerEnter=${onPointerEnter} onPointerLeave=${onPointerLeave}
    onClick=${() => go(inspection(link.edges.length ? link.key : link.from))}>
    <path class="reach" d=${path} /><path d=${path} stroke-width=${width} marker-end="url(#end-${classOf(link)})" />
  </g>`;
}

/** Return the first protocol and port of some edges, and the number of the others. A port alone means TCP. */
function servicesOf(edges) {
  const [first, ...others] = new Set(edges.map(serviceOf));
  return first && `${first.replace(/^tcp | query$/, "")}${others.length ? ` +${others.length}` : ""}`;
}

function Box({ box, boxes, links }) {
  const ports = boxes.portsOf(box);
  const units = unitsOf(ports).length;
  const [worst] = ports.toSorted(bySeverity);
  const [, application, name = box.name] = (box.kind === "container" && box.name.match(/^(.*)\/(.*)$/)) || [];
  const balancers = boxes.servicesOf(box).map((service) => service.name);
  const served = servicesOf(links.flatMap((link) => link.edges))?.replace(/^(?=\d)/, ":");
  // The line is cut at its end, and only the Compose project tells two services called "web" apart.
  const about = joined(
    application,
    units > 1 && `×${units}`,
    served,
    balancers.filter((each) => each !== name),
  );
  return html`
    <span class="title">
      ${worst && worst.state !== "up" && html`<${Mark} state=${worst.state} />`}<b><bdi>${name}</bdi></b>
    </span>
    <small>${box.kind === "rest" ? KINDS.rest : about || KINDS[box.kind]}</small>`;
}

function Label({ link, label: { size, ...place }, names, selects }) {
  const ends = `${names.get(link.from)} to ${names.get(link.to)}`;
  const amount = counted(sumOf(link.edges), link.isDrop ? "drop" : "connection");
  const text = `${ends}, ${link.isDrop ? "dropped" : "allowed"}: ${servicesOf(link.edges)}`;
  return html`<a class="edge ${classOf(link)} ${size}" style=${pixels(place)} aria-label=${text} data-key=${link.key}
    title=${joined(text, amount)} ...${selects(link.key)}>
    ${link.isDrop && html`<i class="mark drop"></i>`}${size === "own" && "↻"}
    ${size === "full" && servicesOf(link.edges).replace(/ \+\d+$/, "…")}
  </a>`;
}
