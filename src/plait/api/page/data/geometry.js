// The traffic graph in pixels. A link passes between the boxes, never behind one, and its label is near its end.

const [MARGIN, TOP, PITCH, HEIGHT] = [12, 40, 56, 38];
const LEAST_WIDTH = 100;
const SHARES = { box: 1, gap: 0.56, names: 1.4 };
const LABELS = { full: [50, 19], small: [17, 17] };
const LABEL_PLACES = [0.5, 0.6, 0.4, 0.68, 0.32, 0.76, 0.24];

export class Geometry {
  #places;
  #unit;
  #last;
  #taken;
  #labels = [];

  /** `available`: the width of the screen's area; the graph is wider if its boxes would become too narrow. */
  constructor({ places, columns }, available) {
    const shares = (columns - 1) * (SHARES.box + SHARES.gap) + SHARES.names;
    this.#places = places;
    this.#last = columns - 1;
    this.#unit = Math.max(LEAST_WIDTH, (available - 2 * MARGIN) / shares);
    this.#taken = new Set([...places.values()].map(({ column, row }) => `${column} ${row}`));
    this.width = Math.floor(2 * MARGIN + shares * this.#unit);
    this.height = TOP + PITCH * (Math.max(0, ...[...places.values()].map((each) => each.row)) + 1);
  }

  /** Return `{left, width}` of the areas for clients outside, the project, and destinations outside. */
  get bands() {
    const half = (SHARES.gap * this.#unit) / 2;
    const borders = [0, this.#left(1) - half, this.#left(this.#last) - half, this.width];
    return [0, 1, 2].map((index) => ({ left: borders[index], width: borders[index + 1] - borders[index] }));
  }

  box(key) {
    const { column, row } = this.#places.get(key);
    const width = Math.round(this.#unit * (column === this.#last ? SHARES.names : SHARES.box));
    return { left: this.#left(column), top: TOP + row * PITCH, width, height: HEIGHT };
  }

  /** Return a link's SVG `path` and its `label`. Labels that are shown keep their places from later ones. */
  route({ from, to, isDrop }, hasLabel) {
    const [source, target] = [this.box(from), this.box(to)];
    if (from === to) {
      const label = { left: source.left + source.width - (isDrop ? 44 : 16), top: source.top - 2, size: "own" };
      return { path: null, label };
    }
    const curves = this.#curves(this.#places.get(from), this.#places.get(to), source, target, isDrop);
    const path = curves.map(([start, ...rest], index) => `${index ? "L" : "M"}${start} C${rest.join(" ")}`).join(" ");
    return { path, label: hasLabel ? this.#label(curves.at(-1)) : { ...at(curves.at(-1), 0.5), size: "hidden" } };
  }

  #left(column) {
    return Math.round(MARGIN + column * (SHARES.box + SHARES.gap) * this.#unit);
  }

  /** Return cubic Bézier curves, which straight lines join. Drops and links backwards have heights of their own. */
  #curves(from, to, source, target, isDrop) {
    const direction = Math.sign(to.column - from.column);
    const offset = (direction > 0 ? [-2, 9] : [-12, 14])[Number(isDrop)];
    const [y0, y1] = [source, target].map((box) => box.top + HEIGHT / 2 + offset);
    const x0 = source.left + (direction >= 0 ? source.width : 0);
    const x1 = target.left + (direction > 0 ? -1 : target.width + 1);
    const gap = Math.round(SHARES.gap * this.#unit);
    if (direction === 0) {
      const x = x0 + Math.min(gap * 0.9, 26 + 6 * Math.abs(to.row - from.row));
      return [
        [
          [x0, y0],
          [x, y0],
          [x, y1],
          [x1, y1],
        ],
      ];
    }
    const between = Array.from({ length: Math.abs(to.column - from.column) - 1 }, (_, index) => index + 1);
    if (!between.length) return [curve(x0, y0, x1, y1)];
    const isFree = between.every((step) => !this.#taken.has(`${from.column + direction * step} ${from.row}`));
    const gutter = source.top + HEIGHT / 2 + ((to.row < from.row ? -1 : 1) * PITCH) / 2;
    const y = isFree ? y0 : gutter + (isDrop ? 4 : -3 * (from.column % 2));
    return [curve(x0, y0, x0 + direction * gap, y), curve(x1 - direction * gap, y, x1, y1)];
  }

  /** Return the first free place on a curve. In a crowd the label is `small`: a mark without text. */
  #label(points) {
    const choices = Object.keys(LABELS).flatMap((size) => LABEL_PLACES.map((t) => ({ ...at(points, t), size })));
    const overlaps = (one, other) =>
      ["left", "top"].every(
        (axis, index) => 2 * Math.abs(one[axis] - other[axis]) < LABELS[one.size][index] + LABELS[other.size][index],
      );
    const label = choices.find((one) => !this.#labels.some((other) => overlaps(one, other)));
    if (label) this.#labels.push(label);
    return label ?? choices[LABEL_PLACES.length];
  }
}

const curve = (x0, y0, x1, y1) => [
  [x0, y0],
  [(x0 + x1) / 2, y0],
  [(x0 + x1) / 2, y1],
  [x1, y1],
];

function at(points, t) {
  const weights = [(1 - t) ** 3, 3 * t * (1 - t) ** 2, 3 * t ** 2 * (1 - t), t ** 3];
  const along = (axis) => Math.round(points.reduce((sum, point, index) => sum + weights[index] * point[axis], 0));
  return { left: along(0), top: along(1) };
}
