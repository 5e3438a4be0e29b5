// @ts-check
// The usage history of pods and nodes, and the traffic of Ingresses.

import { usePoll } from "../ui/runtime.js";
import { json } from "./client.js";
import { KINDS, pathOf } from "./kinds.js";

/** @import { KubeObject } from "./kinds.js" */
/** @import { Point, Traffic } from "../model/series.js" */

/**
 * @typedef {{path: string, capacityBytes: number, availableBytes: number}} Disk `path` is a directory on it.
 * @typedef {{points: Point[], disks: Disk[]}} Usage Only nodes have disks.
 */

/** Lists show the usage of nodes while there are at most this many, because each one needs a request. */
export const MAX_MEASURED_NODES = 24;

/** The interval at which nodes record usage, in milliseconds. */
const SAMPLE_INTERVAL = 15_000;

/** All nodes are asked for their traffic, which they count in steps of minutes. */
const TRAFFIC_INTERVAL = 60_000;

/**
 * Returns the usage of each pod or node that has one. Fails only if all requests fail.
 * @param {KubeObject[]} objects @returns {{value?: Usage[], error?: Error}}
 */
export function useUsage(objects) {
  return usePoll(`usage ${objects.map((object) => object.metadata.uid)}`, SAMPLE_INTERVAL, async (signal) => {
    const results = await Promise.allSettled(
      objects.map(({ kind, metadata }) => {
        const metrics = { ...(kind === "Node" ? KINDS.nodes : KINDS.pods), apiVersion: "metrics.k8s.io/v1beta1" };
        return json(`${pathOf(metrics, metadata)}?history=true`, { signal });
      }),
    );
    const reports = results.flatMap((result) => (result.status === "fulfilled" ? [result.value] : []));
    if (!reports.length && results[0]?.status === "rejected") throw results[0].reason;
    return reports.map(({ points = [], disks = [] }) => ({ points, disks }));
  });
}

/** @param {KubeObject} node @returns {Usage | undefined} */
export const useNodeUsage = (node) => useUsage([node]).value?.[0];

/**
 * Returns the traffic of the last day, if the node has it.
 * @param {string} namespace
 * @returns {{step: number, points: Traffic[]} | undefined}
 */
export function useTraffic(namespace) {
  const path = pathOf({ ...KINDS.pods, apiVersion: "metrics.k8s.io/v1beta1" }, { namespace });
  const { value } = usePoll(`traffic ${namespace}`, TRAFFIC_INTERVAL, (signal) => json(`${path}?traffic=true`, { signal }));
  // An earlier release ignores the parameter, and lists the usage of pods.
  return value?.kind === "TrafficHistory" ? value : undefined;
}
