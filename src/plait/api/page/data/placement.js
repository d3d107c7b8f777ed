// The places of the traffic graph's boxes in a grid: clients outside, then the project from its front to its back,
// then destinations outside. A box has a `key`, a `side` ("in", "inner" or "out"), a `weight` and `hasDrops`; a link
// has the keys `from` and `to`.
//
// Rule 1: only `arrange` moves a box. `extend` gives new boxes free places, so arriving traffic moves nothing.
// Rule 2: each side has room for a fixed number of boxes, and some more for boxes with drops. The rest share one.
// Rule 3: both choose the places that cost least: links should be short, point to the right, and meet nothing.

const ROOM = { in: 8, inner: 40, out: 12 };
const ROOM_FOR_DROPS = 4;
const BOXES_PER_ROW = 2.2;
const COSTS = {
  row: 0.5,
  column: 0.8,
  sameColumn: 5,
  backwards: 9,
  crossing: 2,
  detour: 2,
  lowness: 0.1,
  offCentre: 0.02,
};
const ANNEALING = { stepsPerBox: 600, comparisons: 4e6, heat: 3 };

/** Return the key of the box that stands for all boxes of a side that have no room. */
export const restOf = (side) => `${side} rest`;

/** Return whether a link, which stays in its sender's row until the last gap, has to go around a place. */
export const isInTheWay = ({ column, row }, from, to) =>
  row === from.row && (column - from.column) * (column - to.column) < 0;

export class Placement {
  /** `{column, row, side}` by the key of a box. */
  places = new Map();
  columns = 5;
  /** The rows that were taken after `arrange`. They fill the screen, and later ones are added below. */
  rows = 0;

  /** Place all boxes anew, by simulated annealing. `size`: the number of boxes that the project may get. */
  arrange(boxes, links, size) {
    this.columns = size > 6 ? 6 : 5;
    this.places = new Map();
    const byKey = boxes.toSorted((one, other) => (one.key < other.key ? -1 : 1));
    const foremost = byKey.toSorted((one, other) => other.hasDrops - one.hasDrops || other.weight - one.weight);
    const admitted = this.#admit(foremost).sort((one, other) => (one.key < other.key ? -1 : 1));
    const rows = this.#rowsFor(admitted);
    for (const { key, side } of admitted) this.places.set(key, this.#free(side, rows)[0]);
    const [places, pairs, random] = [[...this.places.values()], this.#pairs(links), seededRandom()];
    const choose = (list) => list[Math.floor(random() * list.length)];
    const cells = Object.fromEntries(Object.keys(ROOM).map((side) => [side, this.#cells(side, rows)]));
    const comparisonsPerStep = 1 + (4 * pairs.length ** 2) / places.length;
    const steps = Math.min(ANNEALING.stepsPerBox * places.length, ANNEALING.comparisons / comparisonsPerStep);
    for (let step = 0; step < steps; step += 1) {
      const one = choose(places);
      const cell = choose(cells[one.side]);
      const other = places.find((each) => isAt(each, cell)) ?? { ...cell };
      const moved = places.includes(other) ? [one, other] : [one];
      const before = this.#cost(moved, pairs);
      swap(one, other);
      const tolerance = -Math.log(random()) * ANNEALING.heat * (1 - step / steps) ** 3;
      if (this.#cost(moved, pairs) - before > tolerance) swap(one, other);
    }
    const top = Math.min(...places.map((place) => place.row));
    for (const place of places) place.row -= top;
    this.rows = Math.max(0, ...places.map((place) => place.row + 1));
  }

  /** Free the places of boxes that are gone, and place the new ones. */
  extend(boxes, links) {
    const present = new Set(boxes.flatMap((box) => [box.key, restOf(box.side)]));
    for (const key of this.places.keys()) if (!present.has(key)) this.places.delete(key);
    for (const box of this.#admit(boxes)) {
      const all = [...this.places.values(), box];
      const free = this.#free(box.side, Math.max(this.#rowsFor(all), ...all.map(({ row = 0 }) => row + 1)));
      const place = { ...free[0] };
      this.places.set(box.key, place);
      const pairs = this.#pairs(links);
      const costs = free.map((cell) => this.#cost([Object.assign(place, cell)], pairs));
      Object.assign(place, free[costs.indexOf(Math.min(...costs))]);
    }
  }

  /** Return the new boxes that have room, and a box for the rest of each side that needs one. */
  #admit(boxes) {
    const taken = { in: 0, inner: 0, out: 0 };
    for (const { side } of this.places.values()) taken[side] += 1;
    const admitted = new Map();
    for (const box of boxes.filter((each) => !this.places.has(each.key))) {
      const hasRoom = taken[box.side] < ROOM[box.side] + (box.hasDrops ? ROOM_FOR_DROPS : 0);
      const key = hasRoom ? box.key : restOf(box.side);
      if (!this.places.has(key)) admitted.set(key, { key, side: box.side });
      taken[box.side] += hasRoom;
    }
    return [...admitted.values()];
  }

  #rowsFor(boxes) {
    const count = (side) => boxes.filter((box) => box.side === side).length;
    return Math.max(4, count("in"), count("out"), Math.ceil(count("inner") / BOXES_PER_ROW));
  }

  #cells(side, rows) {
    const [first, count] = { in: [0, 1], inner: [1, this.columns - 2], out: [this.columns - 1, 1] }[side];
    const cell = (_, index) => ({ side, column: first + (index % count), row: Math.floor(index / count) });
    return Array.from({ length: rows * count }, cell);
  }

  #free(side, rows) {
    const taken = [...this.places.values()];
    return this.#cells(side, rows).filter((cell) => !taken.some((place) => isAt(place, cell)));
  }

  /** Return the places `[from, to]` of the links, each pair once. */
  #pairs(links) {
    const shown = (key) => (this.places.has(key) ? key : restOf(key.split(" ")[0]));
    const ends = new Map(links.map(({ from, to }) => [from, to].map(shown)).map((keys) => [keys.join(" "), keys]));
    const pairs = [...ends.keys()].sort().map((name) => ends.get(name).map((key) => this.places.get(key)));
    return pairs.filter(([from, to]) => from && to && from !== to);
  }

  /** Return the part of the graph's cost that depends on some places. */
  #cost(places, pairs) {
    let cost = 0;
    for (const { row, column } of places) {
      cost += COSTS.lowness * row + COSTS.offCentre * Math.abs(column - (this.columns - 1) / 2);
    }
    for (const pair of pairs) {
      const [from, to] = pair;
      const isMoved = places.includes(from) || places.includes(to);
      for (const box of isMoved ? this.places.values() : places) if (isInTheWay(box, from, to)) cost += COSTS.detour;
      if (!isMoved) continue;
      const columns = to.column - from.column;
      cost += COSTS.row * Math.abs(to.row - from.row) + COSTS.column * Math.abs(columns);
      if (columns <= 0) cost += columns ? COSTS.backwards : COSTS.sameColumn;
      for (const other of pairs) if (crosses(pair, other) || crosses(other, pair)) cost += COSTS.crossing;
    }
    return cost;
  }
}

const isAt = (place, cell) => place.column === cell.column && place.row === cell.row;

function swap(one, other) {
  [one.column, one.row, other.column, other.row] = [other.column, other.row, one.column, one.row];
}

/** Return whether a link crosses another in the gap where it changes rows: the last one, as `Geometry` draws it. */
function crosses([from, to], [otherFrom, otherTo]) {
  const gap = to.column > from.column ? to.column - 1 : to.column;
  if (otherFrom.column > gap || otherTo.column <= gap) return false;
  const otherEnd = otherTo.column === gap + 1 ? otherTo.row : otherFrom.row;
  return (from.row - otherFrom.row) * (to.row - otherEnd) < 0;
}

/** Return the generator of Park and Miller: `Math.random` takes no seed. */
function seededRandom() {
  let state = 1;
  return () => (state = (state * 48271) % 0x7fffffff) / 0x7fffffff;
}
