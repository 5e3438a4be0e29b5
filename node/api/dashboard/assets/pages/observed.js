// @ts-check
// The states of objects, corrected by what is known about the cluster now.
//
// Without a quorum, no status can be written, so a stored `Ready` may have been false for hours.

import { useHealth } from "../api/health.js";
import { useObjects } from "../api/informer.js";
import { KINDS } from "../api/kinds.js";
import { hasCompleted, memberOf, nodeStatus, podStatus, selectorText, staysCompleted, workloadStatus } from "../model/status.js";

/** @import { KubeObject } from "../api/kinds.js" */
/** @import { Status } from "../model/status.js" */

/** Returns whether the stored objects may be out of date. */
export const isStale = () => ["no-quorum", "offline"].includes(useHealth().state);

/** @param {Status} status @returns {Status} A healthy status only as long as it can be confirmed. */
function unlessStale(status) {
  if (status.tone !== "ok" || !isStale()) return status;
  return { tone: "stale", label: `Was ${status.label.toLowerCase()}` };
}

/** @param {KubeObject} node @returns {Status} */
export function observedNode(node) {
  const { state, cluster } = useHealth();
  const member = memberOf(cluster, node.metadata.name);
  const status = nodeStatus(node, member);
  // The health of members does not come from the store, so it is current without a quorum.
  return member && state !== "offline" ? status : unlessStale(status);
}

/** @param {KubeObject} pod @param {boolean} [isNodeLost] Whether the caller knows its node to be unreachable. @returns {Status} */
export function observedPod(pod, isNodeLost = false) {
  const status = podStatus(pod);
  // The user of a namespace cannot see the members.
  const isLost = isNodeLost || pod.status?.reason === "NodeLost" || memberOf(useHealth().cluster, pod.spec.nodeName)?.ready === "Unknown";
  return isLost && status.tone !== "idle" ? { tone: "bad", label: "Unreachable" } : unlessStale(status);
}

/** @param {KubeObject} workload @returns {boolean} Whether its pods are meant to run once, and have. */
function hasRunOnce({ metadata, spec: { selector, template } }) {
  const mayComplete = template.spec.containers.every((/** @type {any} */ { name }) => staysCompleted(template, name));
  if (!mayComplete) return false;
  const pods = useObjects(KINDS.pods, { namespace: metadata.namespace, labels: selectorText(selector) }).items;
  return pods.length > 0 && pods.every(hasCompleted);
}

/** @param {KubeObject} workload @returns {Status} */
export function observedWorkload(workload) {
  const status = workloadStatus(workload);
  if (status.label === "Unavailable" && hasRunOnce(workload)) return { tone: "idle", label: "Completed" };
  return unlessStale(status);
}

/** @param {KubeObject} object A node or a pod. A request for the usage of an unreachable one would only time out. */
export const isReachable = (object) => (object.kind === "Node" ? observedNode(object) : observedPod(object)).label !== "Unreachable";
