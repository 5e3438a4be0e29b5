// @ts-check
// Formatting of times, counts and Kubernetes quantities.

/** @type {Record<string, number>} */
const SUFFIXES = { n: 1e-9, u: 1e-6, m: 1e-3, k: 1e3, M: 1e6, G: 1e9, T: 1e12, P: 1e15 };

/** Orders text with the numbers in it by value. */
export const collator = new Intl.Collator("en", { numeric: true });

/** Parses a quantity such as `250m` or `16Mi`. */
export function quantity(text = "0") {
  const [, number, prefix, binary] = /^(.*?)([numkKMGTP]?)(i?)$/.exec(text) ?? [];
  return Number(number) * (binary ? 1024 ** ("KMGTP".indexOf(prefix) + 1) : (SUFFIXES[prefix] ?? 1));
}

/** @param {number} value Rounded to three significant digits, or to an integer. */
const rounded = (value) => (value >= 100 ? Math.round(value) : Number(value.toPrecision(value < 10 ? 2 : 3)));

/** @param {number} value */
export function bytes(value) {
  const power = Math.min(4, Math.floor(Math.log2(Math.max(1, value)) / 10));
  return `${rounded(value / 1024 ** power)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

/** @param {number} millicores */
export const cpu = (millicores) => (millicores < 1000 ? `${rounded(millicores)}m` : count(rounded(millicores / 1000), "core"));

/** @param {number} millicores As in `docker stats`, one core is 100%. */
export const cpuPercent = (millicores) => `${rounded(millicores / 10)}%`;

/** @param {number} number @param {string} noun */
export const count = (number, noun) => `${number.toLocaleString("en")} ${noun}${number === 1 ? "" : "s"}`;

/** @param {number} seconds A response time. */
export const latency = (seconds) => (seconds < 1 ? `${rounded(1000 * seconds)} ms` : `${rounded(seconds)} s`);

/** @param {string | undefined} timestamp @param {number} now */
export const age = (timestamp, now) => (timestamp ? duration((now - Date.parse(timestamp)) / 1000) : "");

/** @param {number} length In seconds. */
export function duration(length) {
  const seconds = Math.max(0, Math.floor(length));
  if (seconds < 120) return `${seconds}s`;
  if (seconds < 7200) return `${Math.floor(seconds / 60)}m`;
  return seconds < 172_800 ? `${Math.floor(seconds / 3600)}h` : `${Math.floor(seconds / 86_400)}d`;
}
