// Lineage as columns of boxes, from topics and sources on the left to models on the right.

import { ROOT } from "./api.js";
import { h, svg } from "./dom.js";
import { HEIGHT, layOut } from "./lineage-layout.js";
import { missingClusters } from "./parts.js";

const COLUMNS = [["topic"], ["source", "table"], ["group"], ["feature", "input"], ["expression", "lookup", "fitted on"], ["history", "view"], ["model", "training set"]];
const [LETTER, SMALL_LETTER, LETTERS_MAX] = [7.3, 6.5, 32];
/** A longer column ends in a box that expands the rest. */
const BOXES_MAX = 7;

/** @typedef {{kind: string, name: string, isRest: boolean, x: number, y: number, width: number}} Box */

/** @param {Lineage} lineage @returns {HTMLElement} */
export function lineagePicture(lineage, boxesMax = BOXES_MAX) {
  const links = [...lineage.above, ...lineage.below];
  const { boxes, columns } = arrange(lineage.name, links, boxesMax, lineage.clusters ? 18 : 12);
  const edges = links.map(({ from, to }) => [boxes[from], boxes[to]]);
  const { width, height, paths } = layOut(columns, edges);
  // A source without a topic is only an annotation of a feature group, and has no page.
  const kafkaSources = links.filter(({ from }) => from.startsWith("topic ")).map(({ to }) => boxes[to]);
  const isOutside = (/** @type {Box} */ box) =>
    ["topic", "source", "table", "history", "model", "input", "expression", "lookup", "fitted on"].includes(box.kind) && !kafkaSources.includes(box);
  const curves = paths.map((d) => svg("path", { d }));
  /** @param {Event} event */
  function unfold(event) {
    event.preventDefault();
    const larger = lineagePicture(lineage, boxesMax * 8);
    frame.replaceWith(larger);
    larger.focus();
  }
  const drawn = columns.flatMap((column) => column.toSorted((a, b) => a.y - b.y)).map((box) => {
    if (box === boxes[lineage.name]) return svg("g", "self", shape(box, lineage));
    if (box.isRest) return svg("a", { href: location.hash, click: unfold }, shape(box, lineage));
    if (isOutside(box)) return svg("g", "outside", shape(box, lineage));
    const view = box.kind === "training set" && links.find(({ to }) => boxes[to] === box)?.from.split(" ")[1];
    const address = view ? `view/${view}?tab=features&against=${box.name}` : `${box.kind}/${box.name}`;
    return svg("a", { href: `${ROOT}#/${address}` }, shape(box, lineage));
  });
  const picture = svg("svg", { width, height, role: "group", "aria-label": "From sources to models" }, curves, drawn);
  const frame = h("div", { class: "card padded scroll lineage", tabindex: 0 }, picture, missingClusters(lineage));
  // A narrow screen starts scrolled to the subject.
  const subject = boxes[lineage.name];
  requestAnimationFrame(() => frame.scrollTo(subject.x + (subject.width - frame.clientWidth) / 2, 0));
  return frame;
}

/** Sorts the boxes into columns, so that every link leads to the right.
 * @param {string} subject A kind, a space and a name, like both ends of a link.
 * @param {Link[]} links @param {number} boxesMax @param {number} lettersMin */
function arrange(subject, links, boxesMax, lettersMin) {
  const ids = [...new Set([subject, ...links.flatMap(({ from, to }) => [from, to])])];
  const ofKinds = (/** @type {string[]} */ kinds) =>
    ids.flatMap((id) => kinds.filter((kind) => id.startsWith(`${kind} `)).map((kind) => ({ id, kind, name: id.slice(kind.length + 1) })));
  /** @type {Record<string, Box>} */
  const boxes = {};
  const columns = COLUMNS.flatMap((kinds) => layers(ofKinds(kinds), links)).map((own) => {
    const shown = own.slice(0, boxesMax);
    const width = 26 + LETTER * Math.max(lettersMin, ...shown.map(({ kind, name }) => label(kind, name).length));
    const column = shown.map(({ kind, name }) => ({ kind, name, isRest: false, x: 0, y: 0, width }));
    if (own.length > boxesMax) Object.assign(column[boxesMax - 1], { isRest: true, name: `${own.length - boxesMax + 1} more…` });
    own.forEach(({ id }, at) => (boxes[id] = column[Math.min(at, boxesMax - 1)]));
    return column;
  });
  return { boxes, columns };
}

/** Splits a column that has links within it, such as from a feature to its aggregate.
 * @template {{id: string}} T @param {T[]} column @param {Link[]} links @returns {T[][]} */
function layers(column, links) {
  if (!column.length) return [];
  const ids = new Set(column.map(({ id }) => id));
  const derived = new Set(links.filter(({ from }) => ids.has(from)).map(({ to }) => to));
  const { first = [], rest = [] } = Object.groupBy(column, ({ id }) => (derived.has(id) ? "rest" : "first"));
  return first.length ? [first, ...layers(rest, links)] : [rest];
}

/** @param {string} kind @param {string} name */
function label(kind, name) {
  if (kind === "history" || kind === "table") return name.length > LETTERS_MAX ? `…${name.slice(1 - LETTERS_MAX)}` : name;
  const text = ["feature", "input", "expression", "lookup"].includes(kind) ? name.slice(name.indexOf(".") + 1) : name;
  return text.length > LETTERS_MAX ? `${text.slice(0, LETTERS_MAX - 1)}…` : text;
}

/** @param {Box} box @param {Lineage} lineage */
function shape({ kind, name, x, y, width }, { clusters = {} }) {
  const [project] = name.split("/");
  const hasCluster = ["group", "feature", "view"].includes(kind) && Object.hasOwn(clusters, project);
  const place = hasCluster ? ` in ${clusters[project]}` : "";
  const [caption, room] = [kind + place, Math.floor((width - 26) / SMALL_LETTER)];
  return [
    svg("title", "", `${kind} ${name}${place}`),
    svg("rect", { x, y, width, height: HEIGHT, rx: 8 }),
    svg("text", { x: x + 13, y: y + 19, class: "kind" }, caption.length > room ? `${caption.slice(0, room - 1)}…` : caption),
    svg("text", { x: x + 13, y: y + 37 }, label(kind, name)),
  ];
}
