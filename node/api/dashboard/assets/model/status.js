// @ts-check
// The states of pods, workloads and nodes, as pure functions of their objects.

/** @import { KubeObject } from "../api/kinds.js" */
/**
 * @typedef {"ok" | "busy" | "bad" | "idle" | "stale"} Tone Healthy, in transition, failing, at rest, or last known to be healthy.
 * @typedef {{tone: Tone, label: string}} Status
 */

/** The reasons for which a container waits in the course of a normal start. */
const STARTING = ["ContainerCreating", "PodInitializing"];

/** @param {Tone} tone @param {string} label @returns {Status} */
const status = (tone, label) => ({ tone, label });

/** @param {KubeObject} object @param {string} type */
export const condition = (object, type) => object.status?.conditions?.find((/** @type {any} */ found) => found.type === type);

/** @param {KubeObject} object @param {string} type */
export const isTrue = (object, type) => condition(object, type)?.status === "True";

/** @param {KubeObject} object @returns {any} The reference to the object's controller, if it has one. */
export const controllerOf = (object) => object.metadata.ownerReferences?.find((/** @type {any} */ owner) => owner.controller);

/** @param {KubeObject} pod @returns {any[]} */
export const containerStatuses = (pod) => [...(pod.status?.initContainerStatuses ?? []), ...(pod.status?.containerStatuses ?? [])];

/** @param {KubeObject} pod @returns {number} */
export const restarts = (pod) => containerStatuses(pod).reduce((total, container) => total + container.restartCount, 0);

/** @param {any} container A container status. @returns {Status} */
export function containerStatus(container) {
  const { waiting, terminated, running } = container?.state ?? {};
  if (running) return container.ready ? status("ok", "Running") : status("busy", "Not ready");
  if (terminated) return status(terminated.exitCode ? "bad" : "idle", terminated.reason ?? "Terminated");
  return status(!waiting?.reason || STARTING.includes(waiting.reason) ? "busy" : "bad", waiting?.reason ?? "Waiting");
}

/**
 * Returns whether a pod or a template asks that a container stays stopped after it succeeds, as a
 * one-off service of a Compose project does.
 * @param {KubeObject} pod @param {string} container
 */
export function staysCompleted({ metadata }, container) {
  try {
    const options = JSON.parse(metadata?.annotations?.["quorate.dev/container-options"] ?? "{}");
    return options.containers?.[container]?.staysCompleted === true;
  } catch {
    // Releases before 0.3 stored the annotation without validating it.
    return false;
  }
}

/** @param {KubeObject} pod @returns {boolean} Whether it is done, although it stays in the phase `Running`. */
export function hasCompleted(pod) {
  const containers = pod.status?.containerStatuses ?? [];
  const isDone = (/** @type {any} */ { name, state }) => state?.terminated?.exitCode === 0 && staysCompleted(pod, name);
  return containers.length > 0 && containers.every(isDone);
}

/** @param {KubeObject} object A pod or a workload. Returns whether its containers are kept stopped, as after `compose stop`. */
const isStopped = ({ metadata }) => metadata.annotations?.["quorate.dev/stopped"] !== undefined;

/** @param {KubeObject} workload @returns {string | undefined} The schedule of a Compose service that is a job. */
export const jobSchedule = ({ metadata }) => metadata.annotations?.["quorate.dev/schedule"];

/** @param {KubeObject} pod @returns {Status} */
export function podStatus(pod) {
  const { phase, reason } = pod.status ?? {};
  if (pod.metadata.deletionTimestamp) return status("idle", "Terminating");
  if (phase === "Succeeded" || hasCompleted(pod)) return status("idle", "Completed");
  if (phase === "Failed") return status("bad", reason ?? "Failed");
  if (isStopped(pod)) return status("idle", "Stopped");
  if (pod.metadata.annotations?.["quorate.dev/paused"] !== undefined) return status("idle", "Paused");
  if (isTrue(pod, "Ready")) return status("ok", "Running");
  if (condition(pod, "PodScheduled")?.reason === "Unschedulable") return status("bad", "Unschedulable");
  const containers = containerStatuses(pod).map(containerStatus);
  const failing = containers.find(({ tone }) => tone === "bad");
  return failing ?? status("busy", phase === "Running" ? "Not ready" : pod.spec.nodeName ? "Starting" : "Pending");
}

/**
 * Returns a workload's numbers of pods. For a Job, they are completions.
 * @param {KubeObject} workload @returns {{ready: number, desired: number, updated: number, total: number}}
 */
export function replicas({ kind, spec, status: observed = {} }) {
  if (kind === "Job") return { ready: observed.succeeded ?? 0, desired: spec.completions ?? 1, updated: 0, total: 0 };
  if (kind === "DaemonSet") {
    const { numberReady = 0, desiredNumberScheduled = 0, updatedNumberScheduled = 0, currentNumberScheduled = 0 } = observed;
    return { ready: numberReady, desired: desiredNumberScheduled, updated: updatedNumberScheduled, total: currentNumberScheduled };
  }
  const { readyReplicas = 0, replicas: total = 0, updatedReplicas = kind === "ReplicaSet" ? total : 0 } = observed;
  return { ready: readyReplicas, desired: spec.replicas ?? 1, updated: updatedReplicas, total };
}

/** @param {KubeObject} workload @returns {Status} */
export function workloadStatus(workload) {
  if (workload.metadata.deletionTimestamp) return status("idle", "Terminating");
  if (workload.spec.suspend) return status("idle", "Suspended");
  if (workload.kind === "CronJob") return status("ok", workload.status?.active?.length ? "Running" : "Scheduled");
  if (workload.kind === "Job") {
    if (isTrue(workload, "Failed")) return status("bad", "Failed");
    return isTrue(workload, "Complete") ? status("idle", "Complete") : status("busy", "Running");
  }
  const { ready, desired, updated, total } = replicas(workload);
  if (isStopped(workload) && !ready) return status("idle", "Stopped");
  // A job never has replicas, so only this annotation tells that its project is stopped.
  const isResting = workload.metadata.annotations?.["quorate.dev/compose-stopped"] !== undefined;
  if (jobSchedule(workload)) return isResting ? status("idle", "Stopped") : status("ok", "Scheduled");
  if (isTrue(workload, "ReplicaFailure")) return status("bad", "Cannot create pods");
  if (condition(workload, "Progressing")?.status === "False") return status("bad", "Rollout failed");
  if (workload.spec.paused) return status("idle", "Paused");
  if (desired === 0) return status("idle", "No replicas");
  if (updated < total) return status("busy", "Rolling out");
  if (ready >= desired) return status("ok", "Ready");
  return ready ? status("busy", "Partly ready") : status("bad", "Unavailable");
}

/**
 * @param {KubeObject} node
 * @param {any} [member] The node's `MemberHealth`, which is current even without a quorum.
 * @returns {Status}
 */
export function nodeStatus(node, member) {
  const ready = [condition(node, "Ready")?.status, member?.ready];
  if (ready.includes("Unknown")) return status("bad", "Unreachable");
  if (ready[0] !== "True") return status("bad", "Not ready");
  const pressure = ["MemoryPressure", "DiskPressure", "PIDPressure"].find((type) => isTrue(node, type));
  if (pressure) return status("bad", pressure);
  if (member?.leaving) return status("busy", "Leaving");
  return node.spec?.unschedulable ? status("busy", "Cordoned") : status("ok", "Ready");
}

/** @param {any} cluster A `ClusterHealth`. @param {string} name The name of a node. */
export const memberOf = (cluster, name) => cluster?.members.find((/** @type {any} */ member) => member.name === name);

/**
 * Returns the workload that a pod belongs to, or the pod itself.
 * @param {KubeObject} pod @returns {{kind: string, name: string}}
 */
export function workloadOf(pod) {
  const owner = controllerOf(pod);
  const suffix = `-${pod.metadata.labels?.["pod-template-hash"]}`;
  if (owner?.kind === "ReplicaSet" && owner.name.endsWith(suffix)) {
    return { kind: "Deployment", name: owner.name.slice(0, -suffix.length) };
  }
  return owner ?? { kind: "Pod", name: pod.metadata.name };
}

/** @param {any} selector A `LabelSelector`. @returns {string} Its form in a query. */
export function selectorText({ matchLabels = {}, matchExpressions = [] }) {
  const expressions = matchExpressions.map((/** @type {any} */ { key, operator, values }) =>
    operator === "Exists" ? key : operator === "DoesNotExist" ? `!${key}` : `${key} ${operator.toLowerCase()} (${values})`,
  );
  return [...Object.entries(matchLabels).map(([key, value]) => `${key}=${value}`), ...expressions].join(",");
}

/** @param {KubeObject} event @returns {string} The time of its last occurrence. */
export const eventTime = (event) =>
  event.series?.lastObservedTime ?? event.lastTimestamp ?? event.eventTime ?? event.metadata.creationTimestamp;
