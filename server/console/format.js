// Numbers and times for people. What is not known is a dash, never a zero.

const COMPACT = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });

/** @param {Maybe} value */
export const short = (value) => (value == null ? "–" : COMPACT.format(value));

/** @param {Maybe} value */
export const whole = (value) => value?.toLocaleString("en") ?? "–";

/** @param {Maybe} value @param {string} noun */
export const count = (value, noun) => `${whole(value)} ${noun}${value === 1 ? "" : "s"}`;

/** @param {number} value */
export const bytes = (value) => (value < 2 ** 30 ? `${Math.round(value / 2 ** 20)} MiB` : `${(value / 2 ** 30).toFixed(1)} GiB`);

/** @param {number} us */
export function span(us) {
  const seconds = Math.max(0, us / 1e6);
  const units = Object.entries({ years: 31_557_600, days: 86_400, h: 3600, min: 60 });
  const [unit, size] = units.find(([, size]) => seconds >= 2 * size) ?? ["s", 1];
  return `${Math.round(seconds / size)} ${unit}`;
}

/** @param {Maybe} us Since 1970. */
export function ago(us) {
  if (us == null) return "–";
  const age = Date.now() * 1000 - us;
  // Clocks differ a little; an event further ahead than that is worth seeing as such.
  return age < -60e6 ? `in ${span(-age)}` : `${span(age)} ago`;
}

/** @param {number} us Since 1970. */
export const clock = (us) => new Date(us / 1000).toLocaleTimeString("en-GB");
