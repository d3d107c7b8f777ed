// The traffic graph: boxes, and between two boxes one link for the allowed edges and one for the dropped ones.

import { Placement, restOf } from "./placement.js";
import { isDropped } from "./tally.js";

const SETTLING_MS = 2500;

/** The places of one graph over time. They change freely while its first traffic arrives, and then stay. */
export class Layout {
  placement = new Placement();
  #firstAt = null;
  #arranged = null;

  /** Place all boxes anew at the next update. */
  tidy() {
    this.#arranged = null;
  }

  /**
   * Return `{boxes, links}`, in the order of their arrival. `entrances` get a link even without traffic. `expected`
   * links are not drawn, but their boxes are placed as if they were.
   */
  update(edges, { entrances, expected, inner }) {
    const shown = edges.filter((edge) => !edge.allowedAt);
    const all = graphOf(shown, entrances, (box) => box);
    if (shown.length) this.#firstAt ??= Date.now();
    const isSettled = this.#firstAt !== null && Date.now() - this.#firstAt > SETTLING_MS;
    const keys = new Set(all.boxes.map((box) => box.key));
    const links = [...all.links, ...expected.filter(({ from, to }) => keys.has(from) && keys.has(to))];
    if (this.#arranged === null || (!isSettled && this.#arranged !== all.links.length)) {
      this.placement.arrange(all.boxes, links, inner.length);
      this.#arranged = all.links.length;
    } else this.placement.extend(all.boxes, links);
    const { places } = this.placement;
    const rest = ({ side }) => ({ key: restOf(side), side, kind: "rest" });
    const graph = graphOf(shown, entrances, (box) => (places.has(box.key) ? box : rest(box)));
    for (const box of graph.boxes.filter((each) => each.kind === "rest")) {
      const count = all.boxes.filter((each) => each.side === box.side && !places.has(each.key)).length;
      box.name = `${count.toLocaleString("en")} more`;
    }
    return graph;
  }
}

export const linkKeyOf = ({ verdict, from, to }) => `${verdict} ${from.key} > ${to.key}`;
export const sumOf = (edges) => edges.reduce((sum, edge) => sum + edge.count, 0);

function graphOf(edges, entrances, shownAs) {
  const [boxes, links] = [new Map(), new Map()];
  function link(verdict, ends) {
    const [from, to] = [ends.from, ends.to].map(shownAs).map((box) => {
      if (!boxes.has(box.key)) boxes.set(box.key, { ...box, weight: 0, hasDrops: false });
      return box.key;
    });
    const key = linkKeyOf({ verdict, from: { key: from }, to: { key: to } });
    if (!links.has(key)) links.set(key, { key, from, to, isDrop: verdict === "drop", edges: [] });
    return links.get(key);
  }
  for (const entrance of entrances) link("allow", entrance);
  for (const edge of edges) {
    const { from, to, edges: own } = link(edge.verdict, edge);
    own.push(edge);
    for (const box of [boxes.get(from), boxes.get(to)]) {
      box.weight += edge.count;
      box.hasDrops ||= isDropped(edge);
    }
  }
  return { boxes: [...boxes.values()], links: [...links.values()] };
}
