// @ts-check
// Time series charts in SVG.

import { total } from "../model/series.js";
import { h } from "./dom.js";

/**
 * @typedef {Record<string, number>} Point Its `time` is in Unix seconds.
 * @typedef {object} Chart
 * @property {string} title
 * @property {[string, string][]} fields The series, with their labels.
 * @property {(value: number) => string} format
 * @property {number} minimum The lowest top of the scale.
 * @property {"counts" | "faults"} [bars] Draws bars, and shows their total.
 * @property {(points: Point[]) => number} [overall] The figure to show instead of the last value.
 *
 * @typedef {object} Range In seconds.
 * @property {number} step
 * @property {number} span
 * @property {number} [end] Fixes the time axis, which otherwise fits the points.
 * @property {{time: number, label: string}[]} [marks] Oldest first.
 */

/** The size of the drawing, which is stretched to its element. */
const [WIDTH, HEIGHT] = [600, 100];

/** A short history is stretched, but the time axis keeps at least this many intervals. */
const MIN_STEPS = 16;

/** The part of the width that a mark's label needs. */
const LABEL_WIDTH = 0.06;

/** @param {number} time Unix seconds. */
const clock = (time) => new Date(1000 * time).toLocaleTimeString([], { hour: "2-digit", minute: "2-digit", hourCycle: "h23" });

/**
 * @param {Chart} chart @param {Point[]} points At least one.
 * @param {Range} range
 * @param {{time?: number}} pointer The time under the pointer, which sibling charts share.
 */
export function chart({ title, fields, format, minimum, bars, overall }, points, { step, span: limit, end, marks = [] }, pointer) {
  const last = points[points.length - 1];
  const span = end ? limit : Math.min(limit, Math.max(MIN_STEPS * step, last.time - points[0].time));
  const start = (end ?? last.time) - span;
  const peak = Math.max(...fields.flatMap(([field]) => points.map((point) => point[field])));
  const top = minimum * 2 ** Math.max(0, Math.ceil(Math.log2(peak / minimum)));
  const x = (/** @type {number} */ time) => (((time - start) / span) * WIDTH).toFixed(1);
  const y = (/** @type {number} */ value) => (HEIGHT * (1 - value / top)).toFixed(1);

  /** @type {Point[][]} Runs without gaps. A line across a gap would invent data. */
  const runs = [];
  points.forEach((point, index) => (index && point.time - points[index - 1].time <= 2 * step ? runs[runs.length - 1].push(point) : runs.push([point])));
  const series = fields.map(([field], index) => {
    if (bars) return h("path.bars", { class: bars, d: points.filter((point) => point[field]).map((point) => `M${x(point.time)} ${HEIGHT}V${y(point[field])}`).join("") });
    const lines = runs.map((run) => `M${run.map((point) => `${x(point.time)} ${y(point[field])}`).join("L")}h0`);
    const areas = lines.map((line, at) => `${line}V${HEIGHT}H${x(runs[at][0].time)}Z`);
    return h("g", { class: `series-${index}` }, h("path.area", { d: areas.join("") }), h("path.line", { d: lines.join("") }));
  });

  const pointed = points.find((point) => Math.abs(point.time - (pointer.time ?? 0)) <= step / 2);
  const reading = (/** @type {string} */ field) => pointed?.[field] ?? overall?.(points) ?? (bars ? total(points, field) : last[field]);
  const shownMarks = marks.filter(({ time }) => time >= start && time <= start + span);
  // Of marks that are close together, only the newest has room for its label.
  const labelled = shownMarks.filter(({ time }, index) => (shownMarks[index + 1]?.time ?? Infinity) - time > LABEL_WIDTH * span);
  const onpointermove = (/** @type {any} */ event) => {
    const { left, width } = event.currentTarget.getBoundingClientRect();
    pointer.time = start + ((event.clientX - left) / width) * span;
  };
  return h("figure.chart", { key: title },
    h("figcaption", null, h("span", null, title, pointed && ` at ${clock(pointed.time)}`),
      h("div", null, fields.map(([field, label], index) => h("strong", { class: `series-${index}` }, label && h("small", null, label), format(reading(field)))))),
    shownMarks.length > 0 && h("div.marks", null,
      labelled.map(({ time, label }) => h("span", { style: { left: `${(100 * (time - start)) / span}%` } }, label))),
    h("div.plot", { onpointermove, onpointerleave: () => delete pointer.time },
      h("span.scale", null, format(top)),
      h("svg", { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none", role: "img", "aria-label": `${title}, peak ${format(peak)}` },
        h("path.grid", { d: `M0 0H${WIDTH}M0 ${HEIGHT / 2}H${WIDTH}M0 ${HEIGHT}H${WIDTH}` }),
        series,
        h("path.mark", { d: shownMarks.map(({ time }) => `M${x(time)} 0V${HEIGHT}`).join("") }),
        pointed && h("path.pointer", { d: `M${x(pointed.time)} 0V${HEIGHT}` }))),
    h("div.axis", null, [start, start + span / 2, start + span].map((time) => h("span", null, clock(time)))));
}
