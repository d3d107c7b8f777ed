// The filters of the traffic view. All words of a field must match; "a,b" means either, and "-a" means not.

import { isDropped, serviceOf } from "./tally.js";

export const FILTERS = ["q", "source", "destination", "service", "verdict", "last"];
export const NO_FILTER = Object.fromEntries(FILTERS.map((name) => [name, null]));

/** Return a test of a flow or an edge. `last`: the minutes before `now` within which it was seen. */
export function filterOf({ q, source, destination, service, verdict, last }, now) {
  const since = Number(last) > 0 ? now - 60_000 * last : 0;
  const isFrom = (entry, word) => endText(entry.from, entry.source).includes(word);
  const isTo = (entry, word) => endText(entry.to, entry.destination).includes(word);
  const isAnywhere = (entry, word) =>
    isService(entry, word) || (!/^\d+$/.test(word) && [isFrom, isTo, isDecider].some((test) => test(entry, word)));
  const tests = [
    ...testsOf(source, isFrom),
    ...testsOf(destination, isTo),
    ...testsOf(service?.replace(/[/:]/g, " "), isService),
    ...testsOf(q, isAnywhere),
    (entry) => entry.seenAt >= since,
    (entry) => ({ drop: isDropped(entry), allow: entry.verdict === "allow" })[verdict] ?? true,
  ];
  return (entry) => tests.every((test) => test(entry));
}

function testsOf(text = "", has) {
  const words = text
    .toLowerCase()
    .replace(/\s*,\s*/g, ",")
    .split(/\s+/);
  return words.flatMap((word) => {
    const isExcluded = /^[-!]/.test(word);
    const choices = word.slice(Number(isExcluded)).split(",").filter(Boolean);
    return choices.length ? (entry) => choices.some((choice) => has(entry, choice)) !== isExcluded : [];
  });
}

const endText = (box, end) => [box.name, end.name, end.container, end.domain, end.address].join(" ").toLowerCase();
const isDecider = ({ host, text }, word) => host === word || text.toLowerCase().includes(word);

function isService(entry, word) {
  const { port } = entry.destination;
  const [, first, last = first] = word.match(/^(\d+)(?:-(\d+))?$/) ?? [];
  return first
    ? port !== null && Number(first) <= port && port <= Number(last)
    : serviceOf(entry).toLowerCase().startsWith(word);
}
