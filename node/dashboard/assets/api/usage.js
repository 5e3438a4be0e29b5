// @ts-check
// The usage history of pods and nodes.

import { usePoll } from "../ui/runtime.js";
import { json } from "./client.js";
import { KINDS, pathOf } from "./kinds.js";

/** @import { KubeObject } from "./kinds.js" */
/** @import { Point } from "../model/series.js" */

/** The interval at which nodes record usage, in milliseconds. */
const SAMPLE_INTERVAL = 15_000;

/**
 * Returns the history of each pod or node that has one. Fails only if all requests fail.
 * @param {KubeObject[]} objects @returns {{value?: Point[][], error?: Error}}
 */
export function useUsage(objects) {
  return usePoll(`usage ${objects.map((object) => object.metadata.uid)}`, SAMPLE_INTERVAL, async (signal) => {
    const results = await Promise.allSettled(
      objects.map(({ kind, metadata }) => {
        const metrics = { ...(kind === "Node" ? KINDS.nodes : KINDS.pods), apiVersion: "metrics.k8s.io/v1beta1" };
        return json(`${pathOf(metrics, metadata)}?history=true`, { signal });
      }),
    );
    const histories = results.flatMap((result) => (result.status === "fulfilled" ? [result.value.points ?? []] : []));
    if (!histories.length && results[0]?.status === "rejected") throw results[0].reason;
    return histories;
  });
}
