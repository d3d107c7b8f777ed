// Shortcuts, and arrow keys that move the focus to the nearest link in their direction.

import { currentAddress, go } from "./data/address.js";
import { NO_FILTER } from "./data/filter.js";

const DIRECTIONS = { ArrowLeft: [-1, 0], ArrowRight: [1, 0], ArrowUp: [0, -1], ArrowDown: [0, 1] };
const SIDEWAYS_COST = 20;

export function onKey(event, tabs) {
  const { key, target } = event;
  if (event.ctrlKey || event.metaKey || event.altKey) return;
  const isTyping = target.matches("input, select");
  if (key === "Escape") {
    if (isTyping) target.blur();
    const { select, edge, view } = currentAddress();
    const isSelected = select || (edge && view === "traffic");
    const clearsSelection = isSelected && !target.matches("[type=search]");
    go(clearsSelection ? { [select ? "select" : "edge"]: null } : { ...NO_FILTER, state: null, filter: null });
  } else if (key === "ArrowDown" && target.id === "search") move(target, DIRECTIONS[key]);
  else if (isTyping) return;
  else if (key === "/") document.getElementById("search").select();
  else if (tabs[key]) go({ view: tabs[key].name });
  else if (!(key in DIRECTIONS) || target.closest("aside") || !move(target, DIRECTIONS[key])) return;
  event.preventDefault();
}

/** Return whether the focus moved. */
function move(from, direction) {
  const links = [...document.querySelectorAll("main a:not([data-dim=true])")];
  const next = links.includes(from)
    ? nearest(from, links, direction)
    : (links.find((link) => link.matches(".endpoint, .box")) ?? links[0]);
  next?.focus();
  return Boolean(next);
}

function nearest(from, links, [dx, dy]) {
  const origin = from.getBoundingClientRect();
  let best = { cost: Infinity };
  for (const link of links) {
    const box = link.getBoundingClientRect();
    const x = gap(origin.left, origin.right, box.left, box.right);
    const y = gap(origin.top, origin.bottom, box.top, box.bottom);
    const ahead = x * dx + y * dy;
    const cost = ahead + SIDEWAYS_COST * Math.abs(x * dy + y * dx);
    if (ahead > 0 && cost < best.cost) best = { cost, link };
  }
  return best.link;
}

/** Return the signed distance between two ranges: 0 if they overlap, and 1 if they touch. */
function gap(start, end, otherStart, otherEnd) {
  return Math.max(otherStart - end + 1, 0) - Math.max(start - otherEnd + 1, 0);
}
