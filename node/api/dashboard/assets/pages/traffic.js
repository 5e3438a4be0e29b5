// @ts-check
// The last day's requests to a project's domains, with its releases marked.

import { useObjects } from "../api/informer.js";
import { KINDS } from "../api/kinds.js";
import { useTraffic } from "../api/usage.js";
import { latency } from "../model/format.js";
import { projectOf } from "../model/project.js";
import { sumTraffic, total } from "../model/series.js";
import { chart } from "../ui/chart.js";
import { h } from "../ui/dom.js";
import { use } from "../ui/runtime.js";
import { card, empty } from "../ui/widgets.js";

const TITLE = "Last 24 hours";
const DAY = 86_400;

/** @param {number} number */
const whole = (number) => number.toLocaleString("en");

/** @type {import("../ui/chart.js").Chart[]} */
const CHARTS = [
  { title: "Requests", fields: [["requests", ""]], format: whole, minimum: 10, bars: "counts" },
  { title: "Errors (5xx)", fields: [["errors", ""]], format: whole, minimum: 10, bars: "faults" },
  {
    title: "Mean response time", fields: [["meanSeconds", ""]], format: latency, minimum: 0.01,
    overall: (points) => total(points, "seconds") / total(points, "requests"),
  },
];

/** @param {import("../model/project.js").Project} project @param {import("./releases.js").Release[]} releases Newest first. */
export function trafficCard({ namespace, name }, releases) {
  const ingresses = useObjects(KINDS.ingresses, { namespace }).items.filter((ingress) => projectOf(ingress) === name);
  const history = ingresses.length > 0 && useTraffic(namespace);
  if (!history) return null;
  const names = new Set(ingresses.map(({ metadata }) => metadata.name));
  const end = Date.now() / 1000;
  const points = sumTraffic(history.points.filter(({ ingress, time }) => names.has(ingress) && time >= end - DAY));
  if (!points.length) return card(TITLE, empty("No requests"));
  const marks = releases.toReversed().map(({ time, number }) => ({ time, label: String(number) }));
  const range = { step: history.step, span: DAY, end, marks };
  const pointer = use(`traffic pointer ${namespace}/${name}`, () => ({}));
  const hasMarks = marks.some(({ time }) => time >= end - DAY);
  return card(TITLE,
    h("div.charts.traffic", null, CHARTS.map((definition) => chart(definition, points, range, pointer))),
    hasMarks && h("span.muted", null, "Dashed lines are releases"));
}
