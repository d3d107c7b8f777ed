// The traffic graph in pixels.
//
// Rule 1: a link passes between the boxes, never behind one.
// Rule 2: each link has its own place on a box's side, and its own lane between two rows, so no two merge.
// Rule 3: a label covers no other link if it can, because it would seem to be that link's.

import { isInTheWay } from "./placement.js";

const [MARGIN, TOP] = [12, 40];
const PITCH = { least: 56, most: 132 };
const LEAST = { width: 96, height: 38 };
const SHARES = { box: 1, gap: 0.62, names: 1.3 };
const LABELS = { full: [50, 19], small: [17, 17] };
const LABEL_PLACES = [0.5, 0.6, 0.4, 0.68, 0.32, 0.76, 0.24, 0.84, 0.16];
const GRAIN = 4;

export class Geometry {
  #places;
  #unit;
  #gap;
  #pitch;
  #boxHeight;
  #last;
  #curves;
  /** By a square of `GRAIN` pixels, the only link in it; null if it has several, or a label. */
  #owners = new Map();

  /** `available`: the size of the screen's area; the graph is larger if its boxes would become too small. */
  constructor({ places, columns, rows }, available, links) {
    const shares = (columns - 2) * SHARES.box + (columns - 1) * SHARES.gap + 2 * SHARES.names;
    this.#places = places;
    this.#last = columns - 1;
    this.#unit = Math.max(LEAST.width, (available.width - 2 * MARGIN) / shares);
    this.#gap = Math.round(SHARES.gap * this.#unit);
    const pitch = Math.floor((available.height - TOP - MARGIN) / Math.max(3, rows));
    this.#pitch = Math.min(PITCH.most, Math.max(PITCH.least, pitch));
    this.#boxHeight = Math.max(LEAST.height, Math.round(this.#pitch * 0.55));
    this.width = Math.floor(2 * MARGIN + shares * this.#unit);
    this.height = TOP + this.#pitch * (Math.max(0, ...[...places.values()].map((each) => each.row)) + 1);
    this.#curves = new Map(this.#courses(links).map((course) => [course.link, this.#curvesOf(course)]));
    for (const [link, curves] of this.#curves) {
      for (const square of curves.flatMap(squaresAlong)) {
        this.#owners.set(square, this.#isFree(square, link) ? link : null);
      }
    }
  }

  /** Return `{left, width}` of the areas for clients outside, the project, and destinations outside. */
  get bands() {
    const borders = [0, this.#left(1) - this.#gap / 2, this.#left(this.#last) - this.#gap / 2, this.width];
    return [0, 1, 2].map((index) => ({ left: borders[index], width: borders[index + 1] - borders[index] }));
  }

  box(key) {
    const { column, row } = this.#places.get(key);
    const width = Math.round(this.#unit * ([0, this.#last].includes(column) ? SHARES.names : SHARES.box));
    const top = Math.round(this.#middle(row) - this.#boxHeight / 2);
    return { left: this.#left(column), top, width, height: this.#boxHeight };
  }

  /** Return a link's SVG `path` and its `label`. Labels that are shown keep their places from later ones. */
  route(link, hasLabel) {
    const curves = this.#curves.get(link);
    if (!curves) {
      const { left, top, width } = this.box(link.from);
      return { path: null, label: { left: left + width - (link.isDrop ? 44 : 16), top: top - 2, size: "own" } };
    }
    const path = `M${curves[0][0]} ${curves.map(([, ...rest]) => `C${rest.join(" ")}`).join(" ")}`;
    return { path, label: hasLabel ? this.#label(link, curves) : { ...at(curves.at(-1), 0.5), size: "hidden" } };
  }

  #left(column) {
    const wider = column ? SHARES.names - SHARES.box : 0;
    return Math.round(MARGIN + (column * (SHARES.box + SHARES.gap) + wider) * this.#unit);
  }

  #middle(row) {
    return TOP + row * this.#pitch + this.#boxHeight / 2;
  }

  /** Return each link's stops: its `start`, its `end`, and a `lane` between two rows if boxes are in its way. */
  #courses(links) {
    const places = [...this.#places.values()];
    const courses = links
      .filter((link) => link.from !== link.to)
      .map((link) => {
        const [from, to] = [link.from, link.to].map((key) => this.#places.get(key));
        const direction = Math.sign(to.column - from.column);
        const isBlocked = places.some((place) => isInTheWay(place, from, to));
        const via = from.row + (isBlocked ? (to.row < from.row ? -0.5 : 0.5) : 0);
        const isLong = Math.abs(to.column - from.column) > 1;
        const outwards = (via - from.row) * Math.abs(to.column - from.column);
        // Stops are sorted by the row that their link heads for, and longer links go outside, so that few cross.
        const side = (key, isRight, row, next, far) => {
          const { left, width } = this.box(key);
          return { x: isRight ? left + width + 1 : left - 1, row, room: this.#boxHeight, order: next + far / 1000 };
        };
        const start = side(link.from, direction >= 0, from.row, isLong ? via : to.row, to.row + outwards);
        const end = side(link.to, direction <= 0, to.row, via, from.row + outwards);
        const room = this.#pitch - this.#boxHeight;
        const lane = via !== from.row && { row: via, room, order: to.row + from.row + outwards / 1000 };
        return { link, direction, isLong, start, end, lane };
      });
    const stops = courses.flatMap(({ start, end, lane }) => [start, end, lane]).filter(Boolean);
    for (const shared of Map.groupBy(stops, ({ x, row }) => `${x} ${row}`).values()) {
      shared.sort((one, other) => one.order - other.order);
      shared.forEach((stop, index) => {
        stop.y = Math.round(this.#middle(stop.row) + (stop.room - 4) * ((index + 0.5) / shared.length - 0.5));
      });
    }
    return courses;
  }

  /** Return cubic Bézier curves, each of which begins at the end of the last. */
  #curvesOf({ direction, isLong, start, end, lane }) {
    if (direction === 0) {
      const x = start.x + Math.min(this.#gap * 0.9, 22 + Math.abs(end.y - start.y) / 8);
      return [curve(start, end, x)];
    }
    if (!isLong) return [curve(start, end)];
    const { y } = lane || start;
    const [first, last] = [start.x + direction * this.#gap, end.x - direction * this.#gap].map((x) => ({ x, y }));
    return [curve(start, first), curve(first, last), curve(last, end)];
  }

  #isFree(square, link) {
    return [undefined, link].includes(this.#owners.get(square));
  }

  /** Return a free place near a link's end, or else the emptiest. In a crowd the label is `small`: a mark alone. */
  #label(link, curves) {
    const places = curves.toReversed().flatMap((points) => LABEL_PLACES.map((t) => at(points, t)));
    const [first, last] = [curves[0][0][0], curves.at(-1)[3][0]];
    const choices = Object.entries(LABELS).flatMap(([size, [width]]) =>
      places
        .filter(({ left }) => [first, last].every((x) => Math.abs(left - x) > width / 2))
        .map((place) => ({ ...place, size })),
    );
    let best = { covered: Infinity };
    for (const label of choices) {
      const covered = squaresBelow(label).filter((square) => !this.#isFree(square, link)).length;
      if (covered < best.covered) best = { covered, label };
      if (!covered) break;
    }
    for (const square of squaresBelow(best.label)) this.#owners.set(square, null);
    return best.label;
  }
}

const curve = (start, end, x = (start.x + end.x) / 2) => [
  [start.x, start.y],
  [x, start.y],
  [x, end.y],
  [end.x, end.y],
];

function at(points, t) {
  const weights = [(1 - t) ** 3, 3 * t * (1 - t) ** 2, 3 * t ** 2 * (1 - t), t ** 3];
  const along = (axis) => Math.round(points.reduce((sum, point, index) => sum + weights[index] * point[axis], 0));
  return { left: along(0), top: along(1) };
}

const squareAt = ({ left, top }) => Math.floor(top / GRAIN) * 0x10000 + Math.floor(left / GRAIN);

/** Return fractions from 0 to 1 that are at most `GRAIN` pixels of a length apart. */
function steps(length) {
  const count = Math.ceil(length / GRAIN);
  return Array.from({ length: count + 1 }, (_, index) => index / count);
}

function squaresAlong(points) {
  const [[x0, y0], , , [x1, y1]] = points;
  return steps(Math.abs(x1 - x0) + Math.abs(y1 - y0)).map((t) => squareAt(at(points, t)));
}

function squaresBelow({ left, top, size }) {
  const [xs, ys] = LABELS[size].map((length) => steps(length).map((t) => (t - 0.5) * length));
  return xs.flatMap((x) => ys.map((y) => squareAt({ left: left + x, top: top + y })));
}
