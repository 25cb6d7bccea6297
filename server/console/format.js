// Formats numbers and times. An unknown value is shown as a dash, never as zero.

const COMPACT = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });

/** @param {Maybe} value */
export const short = (value) => (value == null ? "–" : COMPACT.format(value));

/** @param {Maybe} value */
export const whole = (value) => value?.toLocaleString("en") ?? "–";

/** @param {Maybe} value @param {string} noun */
export const count = (value, noun) => `${whole(value)} ${noun}${value === 1 ? "" : "s"}`;

/** @param {number} value */
export function bytes(value) {
  if (value >= 2 ** 30) return `${(value / 2 ** 30).toFixed(1)} GiB`;
  return value < 2 ** 20 ? `${Math.ceil(value / 1024)} KiB` : `${Number((value / 2 ** 20).toFixed(value < 2 ** 24 ? 1 : 0))} MiB`;
}

/** @param {number} us */
export function span(us) {
  const seconds = Math.max(0, us / 1e6);
  const units = Object.entries({ years: 31_557_600, days: 86_400, h: 3600, min: 60 });
  const [unit, size] = units.find(([, size]) => seconds >= 2 * size) ?? ["s", 1];
  return `${Math.round(seconds / size)} ${unit}`;
}

/** A configured length of time, without rounding: 7d, 26h, 30d 6h. @param {number} us */
export function duration(us) {
  let rest = us / 1e6;
  const parts = Object.entries({ d: 86_400, h: 3600, m: 60 }).map(([unit, size]) => {
    const number = rest === size || us / 1e6 >= 2 * size ? Math.floor(rest / size) : 0;
    rest -= number * size;
    return number && `${number}${unit}`;
  });
  return [...parts, rest && `${rest}s`].filter(Boolean).join(" ");
}

/** @param {Maybe} us Since 1970. */
export function ago(us) {
  if (us == null) return "–";
  const age = Date.now() * 1000 - us;
  // Allow for small clock skew, but show an event further ahead as being in the future.
  return age < -60e6 ? `in ${span(-age)}` : `${span(age)} ago`;
}

/** @param {number} us Since 1970. */
export const clock = (us) => new Date(us / 1000).toLocaleTimeString("en-GB");

/** @param {Maybe} share From 0 to 1. */
export function percent(share) {
  if (share == null) return "–";
  return share > 0 && share < 0.0005 ? "< 0.1 %" : `${Number((share * 100).toFixed(1))} %`;
}

/** A statistic in its feature's unit. Times are in UTC.
 * @param {Measure} kind @param {Maybe | undefined} value @param {number} digits Significant digits of fractions. */
export function measured(kind, value, digits = 4) {
  if (value == null) return "–";
  const number = Number(value);
  const time = new Date(kind === "date" ? Math.round(number) * 86_400_000 : number / 1000);
  if ((kind === "date" || kind === "timestamp") && !Number.isNaN(time.getTime()))
    return time
      .toISOString()
      .replace(/(T00:00:00|:00)?\.\d+Z$/, "")
      .replace("T", " ");
  const size = Math.abs(number);
  if (size >= 1e15 || (size > 0 && size < 1e-4)) return Number(number.toPrecision(digits)).toExponential();
  const precision = Math.max(digits, Math.floor(Math.log10(size || 1)) + 1);
  return (number + 0).toLocaleString("en", { maximumSignificantDigits: precision });
}
