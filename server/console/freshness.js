// The freshness of search results. It costs a request to every partition, so only visible results load it.

import { ask } from "./api.js";
import { fill, h } from "./dom.js";
import { ago } from "./format.js";

/** Leaves most of a browser's six connections to the search itself. */
const AT_ONCE = 2;
const KEPT_MS = 30_000;

/** @type {Map<string, Promise<Facts | null>>} */
const known = new Map();
/** @type {HTMLElement[]} */
const waiting = [];
let running = 0;

const sight = new IntersectionObserver((entries) => {
  for (const { target } of entries.filter((entry) => entry.isIntersecting)) {
    sight.unobserve(target);
    waiting.push(/** @type {HTMLElement} */ (target));
  }
  advance();
});

/** @param {string} group */
export function freshness(group) {
  const place = h("span", { "data-group": group }, "…");
  sight.observe(place);
  return place;
}

/** Stops observing the results that are about to be replaced. */
export const forgetResults = () => sight.disconnect();

function advance() {
  for (const place of waiting.splice(0).filter((place) => place.isConnected)) {
    const group = place.dataset.group ?? "";
    if (!known.has(group) && running < AT_ONCE) known.set(group, load(group));
    const facts = known.get(group);
    if (facts) facts.then((facts) => fill(place, inWords(facts)));
    else waiting.push(place);
  }
}

/** @param {string} group */
async function load(group) {
  running++;
  const facts = await ask(`groups/${group}/facts`).catch(() => null);
  running--;
  setTimeout(() => known.delete(group), KEPT_MS);
  advance();
  return facts;
}

/** @param {Facts | null} facts */
function inWords(facts) {
  if (facts?.newest_event_us == null) return facts?.complete ? "no rows" : "unknown";
  const missed = facts.freshness?.find(({ fresh }) => !fresh);
  if (missed || facts.fresh === false) {
    const time = missed ? missed.as_of_us : facts.newest_event_us;
    return h("span", "state troubled", time == null ? "late" : `late: ${ago(time)}`);
  }
  return h("span", facts.freshness?.length ? "state serves" : "", ago(facts.newest_event_us));
}
