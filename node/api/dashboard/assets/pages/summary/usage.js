// @ts-check
// The usage charts of a node, a pod or a workload's pods.

import { useUsage } from "../../api/usage.js";
import { bytes, cpu, cpuPercent } from "../../model/format.js";
import { sum } from "../../model/series.js";
import { chart } from "../../ui/chart.js";
import { h } from "../../ui/dom.js";
import { use } from "../../ui/runtime.js";
import { card, empty, loading } from "../../ui/widgets.js";
import { isReachable } from "../observed.js";

/** @import { KubeObject } from "../../api/kinds.js" */

/** Maximum number of pods that are summed. Each one needs a request. */
export const MAX_PODS = 30;

/** The resolutions that nodes keep, in seconds. */
const RANGES = [
  { label: "30 min", step: 15, span: 1800 },
  { label: "24 h", step: 600, span: 86_400 },
];

/** @type {import("../../ui/chart.js").Chart[]} */
const CHARTS = [
  { title: "CPU", fields: [["cpu", ""]], format: cpu, minimum: 1000 / 2 ** 7 },
  { title: "Memory", fields: [["memory", ""]], format: bytes, minimum: 2 ** 20 },
  { title: "Network", fields: [["receive", "in"], ["transmit", "out"]], format: (value) => `${bytes(value)}/s`, minimum: 2 ** 10 },
  { title: "Restarts", fields: [["restarts", ""]], format: String, minimum: 2, bars: "faults" },
];

/** The charts of a project, with the CPU in percent of a core as in `docker stats`. */
export const PROJECT_CHARTS = [{ ...CHARTS[0], format: cpuPercent, minimum: 10 }, ...CHARTS.slice(1)];

/** @param {KubeObject} subject @param {KubeObject[]} objects The node or the pods whose usage is summed. */
export function usageCard(subject, objects, charts = CHARTS) {
  const measured = objects.filter(isReachable);
  if (!measured.length) return null;
  const state = use(`charts ${subject.metadata.uid}`, () => ({
    range: RANGES[0], pointer: {}, histories: /** @type {import("../../model/series.js").Point[][] | undefined} */ (undefined),
  }));
  const { value, error } = useUsage(measured.slice(0, MAX_PODS));
  // Keep the previous charts while those of a changed set of pods load.
  state.histories = value?.map(({ points }) => points) ?? state.histories;
  const points = sum(state.histories ?? [], state.range.step, state.range.span);
  const content = () => {
    if (error) return empty("Usage is not available", error.message);
    if (!state.histories) return loading();
    if (!points.length) return empty("No usage recorded yet", "Nodes take a sample every 15 seconds.");
    return h("div.charts", null, charts.map((definition) => chart(definition, points, state.range, state.pointer)));
  };
  const ranges = RANGES.map((range) => h("button", { type: "button", "aria-pressed": String(range === state.range), onclick: () => (state.range = range) }, range.label));
  const scope = measured.length > MAX_PODS ? `Sum of the first ${MAX_PODS} of ${measured.length} replicas` : measured.length > 1 && `Sum of ${measured.length} current replicas`;
  return card("Usage", content(), [scope && h("span.muted.minor", null, scope), h("div.segmented", null, ranges)]);
}
