// @ts-check
// Resampling and summing of the histories of usage and traffic.

/**
 * @typedef {object} Point Usage in one interval.
 * @property {number} time Unix seconds.
 * @property {number} cpu Millicores.
 * @property {number} memory Bytes.
 * @property {number} receive Bytes per second.
 * @property {number} transmit Bytes per second.
 * @property {number} restarts Restarts in the interval.
 */

const GAUGES = /** @type {const} */ (["cpu", "memory", "receive", "transmit"]);

/**
 * Averages each history over intervals of `step` seconds, and sums the histories.
 * @param {Point[][]} histories @param {number} step @param {number} span The seconds to keep.
 * @returns {Point[]} Oldest first.
 */
export function sum(histories, step, span) {
  const bucket = (/** @type {Point} */ point) => point.time - (point.time % step);
  const ends = histories.flatMap((points) => points.slice(-1).map(bucket));
  const newest = Math.max(...ends);
  // A node may not have recorded the newest interval yet, which would look like a drop.
  const end = Math.min(...ends.filter((time) => time >= newest - step));
  /** @type {Map<number, Point>} */
  const totals = new Map();
  for (const history of histories) {
    for (const [time, points] of Map.groupBy(history, bucket)) {
      if (time > end || time < end - span) continue;
      const summed = totals.get(time) ?? { time, cpu: 0, memory: 0, receive: 0, transmit: 0, restarts: 0 };
      totals.set(time, summed);
      for (const point of points) {
        for (const gauge of GAUGES) summed[gauge] += (point[gauge] ?? 0) / points.length;
        summed.restarts += point.restarts ?? 0;
      }
    }
  }
  return [...totals.values()].sort((a, b) => a.time - b.time);
}

/**
 * @typedef {{ingress: string, time: number, requests: number, errors: number, seconds: number}} Traffic
 *   The requests to an Ingress in one interval. `seconds` is the sum of their response times.
 */

/** @param {Record<string, any>[]} points @param {string} field @returns {number} */
export const total = (points, field) => points.reduce((subtotal, point) => subtotal + point[field], 0);

/**
 * Sums the traffic of several Ingresses for each interval, and adds the mean response time.
 * @param {Traffic[]} traffic @returns {Record<string, number>[]} Oldest first.
 */
export function sumTraffic(traffic) {
  const intervals = Map.groupBy(traffic.filter(({ requests }) => requests > 0), ({ time }) => time);
  const sums = [...intervals].map(([time, points]) => {
    const [requests, errors, seconds] = ["requests", "errors", "seconds"].map((field) => total(points, field));
    return { time, requests, errors, seconds, meanSeconds: seconds / requests };
  });
  return sums.sort((a, b) => a.time - b.time);
}
