// Layered graph layout (Sugiyama). An edge bends only between columns, and crosses a column in a lane that no box occupies.

export const HEIGHT = 50;
const [GAP_X, GAP_Y, ARROW] = [56, 12, 8];
/** Passes over the columns, in alternating directions. More rarely improve the picture. */
const SWEEPS = 6;

/** @typedef {{x: number, y: number, width: number, isRest: boolean}} Placed */
/** A box, or a lane if it has none. `y` is its middle.
 * @typedef {{box?: Placed, column: number, y: number, left: Set<Slot>, right: Set<Slot>}} Slot */

/** Sets the position of each box, and returns the picture's size and an SVG path for each distinct edge.
 * @param {Placed[][]} columns The boxes of a column are equally wide.
 * @param {Placed[][]} edges Pairs of boxes, from left to right. */
export function layOut(columns, edges) {
  const slots = columns.map((boxes, column) => boxes.map((box) => slot(column, box)));
  const routes = route(slots, edges);
  slots.forEach((column) => place(column, () => 0));
  for (let sweep = 0; sweep < SWEEPS; sweep++)
    for (const column of sweep % 2 ? slots : slots.toReversed()) {
      const wanted = new Map(column.map((one) => [one, middle(one, sweep % 2 ? one.left : one.right)]));
      const y = (/** @type {Slot} */ one) => wanted.get(one) ?? 0;
      column.sort((a, b) => Number(a.box?.isRest ?? 0) - Number(b.box?.isRest ?? 0) || y(a) - y(b));
      place(column, y);
    }
  const top = Math.min(...slots.map(([first]) => first.y - radius(first)));
  let [x, height] = [0, 0];
  slots.forEach((column, at) => {
    for (const one of column) {
      one.y -= top;
      height = Math.max(height, one.y + radius(one));
      if (one.box) Object.assign(one.box, { x, y: one.y - HEIGHT / 2 });
    }
    x += columns[at][0].width + GAP_X;
  });
  return { width: x - GAP_X, height, paths: [...new Set(routes.map((stops) => path(stops, columns)))] };
}

/** @type {(column: number, box?: Placed) => Slot} */
const slot = (column, box) => ({ box, column, y: 0, left: new Set(), right: new Set() });

/** @param {Slot} one */
const radius = (one) => (one.box ? HEIGHT / 2 : 2);

/** @param {Slot} one @param {Set<Slot>} neighbors */
function middle(one, neighbors) {
  const all = neighbors.size ? [...neighbors] : [...one.left, ...one.right];
  return all.length ? all.reduce((sum, { y }) => sum + y, 0) / all.length : one.y;
}

/** Adds the lanes, and returns the slots on each edge. Only edges to the same box share a lane, so none is ambiguous.
 * @param {Slot[][]} slots @param {Placed[][]} edges */
function route(slots, edges) {
  /** Each box's slot, followed by the lanes that lead to it, from right to left. */
  const approaches = new Map(slots.flat().map((one) => [one.box, [one]]));
  return edges.map((ends) => {
    const [[from], approach] = ends.map((box) => approaches.get(box) ?? []);
    const length = approach[0].column - from.column;
    while (approach.length < length) {
      const lane = slot(approach[0].column - approach.length);
      slots[lane.column].push(lane);
      approach.push(lane);
    }
    const stops = [from, ...approach.slice(0, length).reverse()];
    stops.slice(1).forEach((stop, at) => {
      stop.left.add(stops[at]);
      stops[at].right.add(stop);
    });
    return stops;
  });
}

/** Moves slots as close to their wanted positions as their order allows: those that would overlap move as one block.
 * @param {Slot[]} column @param {(one: Slot) => number} wanted */
function place(column, wanted) {
  /** @type {{sum: number, size: number}[]} */
  const blocks = [];
  let end = 0;
  for (const one of column) {
    one.y = end + radius(one);
    end = one.y + radius(one) + GAP_Y;
    const block = { sum: wanted(one) - one.y, size: 1 };
    for (let last; (last = blocks.at(-1)) && last.sum / last.size > block.sum / block.size; blocks.pop()) {
      block.sum += last.sum;
      block.size += last.size;
    }
    blocks.push(block);
  }
  blocks.flatMap(({ sum, size }) => Array(size).fill(Math.round(sum / size))).forEach((shift, at) => (column[at].y += shift));
}

/** @param {Slot[]} stops @param {Placed[][]} columns */
function path(stops, columns) {
  const steps = stops.slice(1).map(({ box, column, y }, at) => {
    const [{ x, width }] = columns[column];
    const bend = `C${x - GAP_X / 2} ${stops[at].y} ${x - GAP_X / 2} ${y} ${x - ARROW} ${y}`;
    return bend + (box ? "h6m-5 -4l5 4l-5 4" : `H${x + width}`);
  });
  const [{ x, width }] = columns[stops[0].column];
  return `M${x + width} ${stops[0].y}${steps.join("")}`;
}
