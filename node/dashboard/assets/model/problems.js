// @ts-check
// The problems that the overview reports: one for each failing node, workload or unowned pod.

import { count } from "./format.js";
import { condition, controllerOf, memberOf, nodeStatus, podStatus, replicas, workloadOf, workloadStatus } from "./status.js";

/** @import { KubeObject } from "../api/kinds.js" */
/** @typedef {{kind: string, namespace?: string, name: string, summary: string}} Problem */

/** Milliseconds for which a pod or a new workload may be unready before that is a problem. */
const START_GRACE = 30_000;

/** @param {Omit<Problem, "summary">} problem */
export const problemKey = ({ kind, namespace, name }) => `${kind}/${namespace}/${name}`;

/**
 * @param {{nodes: KubeObject[], workloads: KubeObject[], pods: KubeObject[], cluster: any}} objects
 * @param {number} now @returns {Problem[]} Nodes first, because they are often the cause of the rest.
 */
export function findProblems({ nodes, workloads, pods, cluster }, now) {
  const isOverdue = (/** @type {string} */ since) => now - Date.parse(since) > START_GRACE;
  /** @type {Map<string, Problem>} */
  const problems = new Map();
  const report = (/** @type {Problem} */ problem) => problems.set(problemKey(problem), problem);

  const failedNodes = new Set();
  for (const node of nodes) {
    const { tone, label } = nodeStatus(node, memberOf(cluster, node));
    if (tone !== "bad") continue;
    failedNodes.add(node.metadata.name);
    report({ kind: "Node", name: node.metadata.name, summary: label });
  }

  const ownerOf = (/** @type {KubeObject} */ pod) => {
    const { kind, name } = workloadOf(pod);
    return { kind, name, namespace: pod.metadata.namespace };
  };
  const unready = pods.filter((pod) => {
    // The controller replaces a failed pod, or reports the failure itself.
    const isReplaced = pod.status?.phase === "Failed" && controllerOf(pod);
    return !isReplaced && ["bad", "busy"].includes(podStatus(pod).tone);
  });
  const unreadyByOwner = Map.groupBy(unready, (pod) => problemKey(ownerOf(pod)));

  const readyWorkloads = new Set();
  for (const workload of workloads) {
    const { kind, metadata } = workload;
    const target = { kind, namespace: metadata.namespace, name: metadata.name };
    const { tone, label } = workloadStatus(workload);
    if (tone === "ok") readyWorkloads.add(problemKey(target));
    // Its pods are judged below.
    const isStarting = label === "Unavailable" && (unreadyByOwner.has(problemKey(target)) || !isOverdue(metadata.creationTimestamp));
    if (tone !== "bad" || isStarting) continue;
    const { ready, desired } = replicas(workload);
    report({ ...target, summary: kind === "Job" ? label : `${label}, ${ready} of ${desired} ready` });
  }

  for (const [owner, owned] of unreadyByOwner) {
    const failing = owned.filter((pod) => {
      // The pod has been replaced, and its node is reported.
      if (readyWorkloads.has(owner) && failedNodes.has(pod.spec.nodeName)) return false;
      const since = condition(pod, "Ready")?.lastTransitionTime ?? pod.metadata.creationTimestamp;
      return podStatus(pod).tone === "bad" || isOverdue(since) || pod.status?.containerStatuses?.some(hasRestarted);
    });
    if (!failing.length) continue;
    const labels = [...new Set(failing.map((pod) => podStatus(pod).label))].join(", ");
    report({ ...ownerOf(failing[0]), summary: controllerOf(failing[0]) ? `${count(failing.length, "pod")}: ${labels}` : labels });
  }
  return [...problems.values()];
}

/** @param {any} container */
const hasRestarted = (container) => !container.ready && container.restartCount > 0;
