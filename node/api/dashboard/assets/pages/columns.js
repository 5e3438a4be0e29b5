// @ts-check
// The columns of the lists of objects.

import { useHealth } from "../api/health.js";
import { useObjects } from "../api/informer.js";
import { KINDS, kindOf } from "../api/kinds.js";
import { MAX_MEASURED_NODES, useNodeUsage } from "../api/usage.js";
import { fullest, usedFraction } from "../model/disks.js";
import { bytes, cpu, quantity } from "../model/format.js";
import { hasPlaceholderPort } from "../model/project.js";
import { eventTime, memberOf, replicas, restarts } from "../model/status.js";
import { h } from "../ui/dom.js";
import { linkTo } from "../ui/router.js";
import { ago, badge, meter, objectLink, usageMeter } from "../ui/widgets.js";
import { isReachable, observedNode, observedPod, observedWorkload } from "./observed.js";

/** @import { Column } from "../ui/table.js" */
/** @import { Kind, KubeObject } from "../api/kinds.js" */
/** @import { Status, Tone } from "../model/status.js" */

/** @type {Record<string, Tone>} The tones of the phases in a server's table. */
const PHASES = { Bound: "ok", Active: "ok", Available: "ok", Pending: "busy", Released: "idle", Lost: "bad", Failed: "bad" };

/** @param {Kind} [kind] @returns {Column} */
const name = (kind) => ({
  title: "Name", style: "name", value: (object) => object.metadata.name,
  cell: (object) => h("a", { href: linkTo(kind ?? /** @type {Kind} */ (kindOf(object)), object.metadata) }, object.metadata.name),
});

/** @type {Column} */
const NAMESPACE = { title: "Namespace", style: "minor muted", isFolded: true, value: (object) => object.metadata.namespace };

/** @param {string} title @param {(object: KubeObject) => string} time @returns {Column} */
const since = (title, time) => ({ title, style: "number muted", value: (object) => -Date.parse(time(object)), cell: (object) => ago(time(object)) });
const AGE = { ...since("Age", (object) => object.metadata.creationTimestamp), style: "minor number muted" };

/** @param {(object: KubeObject) => Status} of @returns {Column} */
const status = (of) => ({ title: "Status", value: (object) => of(object).label, cell: (object) => badge(of(object)) });

/** @param {KubeObject} object A workload or one of its revisions. @returns {string} */
export function images(object) {
  const { template } = (object.data ?? object.spec.jobTemplate ?? object).spec;
  return template.spec.containers.map((/** @type {any} */ container) => container.image).join(", ");
}

/** @param {KubeObject} node @returns {string | undefined} */
export const nodeAddress = (node) => node.status?.addresses?.find((/** @type {any} */ { type }) => type === "InternalIP")?.address;

/** @param {KubeObject} pod @returns {string} */
function readyContainers(pod) {
  // An unreachable node cannot update the statuses of its containers.
  if (observedPod(pod).label === "Unreachable") return "–";
  const ready = pod.status?.containerStatuses?.filter((/** @type {any} */ { ready }) => ready).length ?? 0;
  return `${ready}/${pod.spec.containers.length}`;
}

/** @param {boolean} withNamespace @returns {Column[]} */
export const podColumns = (withNamespace) => [
  name(KINDS.pods),
  ...(withNamespace ? [NAMESPACE] : []),
  status(observedPod),
  { title: "Ready", style: "minor number", value: readyContainers },
  { title: "Restarts", style: "minor number", value: restarts },
  { title: "Node", style: "minor", value: (pod) => pod.spec.nodeName, cell: (pod) => objectLink({ kind: "Node", name: pod.spec.nodeName }) },
  { title: "IP", style: "minor muted", value: (pod) => pod.status?.podIP },
  AGE,
];

/** @param {boolean} withNamespace @returns {Column[]} */
export const workloadColumns = (withNamespace) => [
  name(),
  ...(withNamespace ? [NAMESPACE] : []),
  { title: "Kind", style: "minor muted", value: (workload) => workload.kind },
  status(observedWorkload),
  {
    title: "Ready", value: (workload) => replicas(workload).ready,
    cell: (workload) => {
      if (workload.kind === "CronJob") return h("code", null, workload.spec.schedule);
      const { ready, desired } = replicas(workload);
      return h("span.ratio", null, meter(ready / desired, `minor ${observedWorkload(workload).tone}`), `${ready}/${desired}`);
    },
  },
  { title: "Images", style: "minor muted clip", value: images },
  AGE,
];

/** @param {KubeObject} node */
const fullestDisk = (node) => (isReachable(node) ? fullest(useNodeUsage(node)?.disks) : undefined);

/** @type {Column} */
const DISK = {
  title: "Disk used",
  value: (node) => {
    const disk = fullestDisk(node);
    return disk ? usedFraction(disk) : 0;
  },
  cell: (node) => {
    const disk = fullestDisk(node);
    if (!disk) return "–";
    const title = `${disk.path}: ${bytes(disk.availableBytes)} of ${bytes(disk.capacityBytes)} free`;
    const free = h("span.muted.minor", null, `${bytes(disk.availableBytes)} free`);
    return [h("span.ratio", { title }, usageMeter(usedFraction(disk)), `${Math.round(100 * usedFraction(disk))}%`), free];
  },
};

/** @returns {Column[]} */
function nodeColumns() {
  const isMeasured = useObjects(KINDS.nodes).items.length <= MAX_MEASURED_NODES;
  const { cluster } = useHealth();
  const allocatable = (/** @type {KubeObject} */ node, /** @type {string} */ resource) => quantity(node.status?.allocatable?.[resource]);
  return [
    name(KINDS.nodes),
    status(observedNode),
    { title: "Role", style: "minor", isFolded: true, value: (node) => memberOf(cluster, node.metadata.name)?.role },
    { title: "Address", style: "minor muted", value: nodeAddress },
    { title: "CPU", style: "minor number", value: (node) => allocatable(node, "cpu"), cell: (node) => cpu(1000 * allocatable(node, "cpu")) },
    { title: "Memory", style: "minor number", value: (node) => allocatable(node, "memory"), cell: (node) => bytes(allocatable(node, "memory")) },
    ...(isMeasured ? [DISK] : []),
    { title: "Version", style: "minor muted", value: (node) => memberOf(cluster, node.metadata.name)?.version },
    AGE,
  ];
}

/** @param {{withObject?: boolean, withNamespace?: boolean}} options @returns {Column[]} */
export function eventColumns({ withObject, withNamespace } = {}) {
  const subject = (/** @type {KubeObject} */ { involvedObject }) => `${involvedObject.kind?.toLowerCase()}/${involvedObject.name}`;
  /** @type {Column} */
  const object = { title: "Object", style: "minor clip", isFolded: true, value: subject, cell: (event) => objectLink(event.involvedObject, subject(event)) };
  return [
    {
      title: "Reason", style: "minor", isFolded: true, value: (event) => `${event.type} ${event.reason}`,
      cell: (event) => badge({ tone: event.type === "Warning" ? "busy" : "idle", label: event.reason }),
    },
    ...(withNamespace ? [NAMESPACE] : []),
    ...(withObject ? [object] : []),
    { title: "Message", style: "wrap", value: (event) => event.message },
    { title: "Count", style: "minor number muted", value: (event) => event.series?.count ?? event.count ?? 1 },
    since("Seen", eventTime),
  ];
}

/** @type {WeakMap<KubeObject[], KubeObject[]>} An informer keeps its array until an object changes. */
const sortedEvents = new WeakMap();

/** @param {KubeObject[]} events */
export function newestFirst(events) {
  const timed = (/** @type {KubeObject} */ event) => ({ event, time: Date.parse(eventTime(event)) });
  const sorted = sortedEvents.get(events) ?? events.map(timed).sort((a, b) => b.time - a.time).map(({ event }) => event);
  sortedEvents.set(events, sorted);
  return sorted;
}

/** @type {Column[]} */
const DEFINITION_COLUMNS = [
  {
    title: "Kind", style: "name", value: (crd) => crd.spec.names.kind,
    cell: (crd) => h("a", { href: `#/${encodeURIComponent(crd.metadata.name)}` }, crd.spec.names.kind),
  },
  { ...name(KINDS.customresourcedefinitions), title: "Definition", style: "clip" },
  { title: "Versions", style: "minor muted", value: (crd) => crd.spec.versions.map((/** @type {any} */ version) => version.name).join(", ") },
  { title: "Scope", style: "minor muted", value: (crd) => crd.spec.scope },
  AGE,
];

/** @type {Record<string, ((withNamespace: boolean) => Column[]) | undefined>} The kinds that do not use the server's table. */
export const OWN_COLUMNS = {
  pods: podColumns,
  nodes: nodeColumns,
  events: (withNamespace) => eventColumns({ withObject: true, withNamespace }),
  customresourcedefinitions: () => DEFINITION_COLUMNS,
};

/**
 * Returns the columns that `quorate get` prints, except for empty ones.
 * @param {import("../api/informer.js").Informer} informer @param {boolean} withNamespace @returns {Column[]}
 */
export function serverColumns({ kind, columns, items }, withNamespace) {
  const printed = columns.map((column, index) => ({ ...column, index })).filter(({ name, priority }) => !priority && !["Name", "Age"].includes(name));
  const onPhone = printed.find(({ name }) => ["Status", "Hosts"].includes(name)) ?? printed[0];
  const own = printed.map(({ name: title, index }) => {
    const isBlank = (/** @type {any} */ row) => /^<(none|unset)>$/.test(row.cells[index]) || (kind === KINDS.services && hasPlaceholderPort(row, row.cells[index]));
    const value = (/** @type {any} */ row) => (isBlank(row) ? "" : row.cells[index]);
    const cell = (/** @type {any} */ row) =>
      title === "Status" && Object.hasOwn(PHASES, value(row)) ? badge({ tone: PHASES[value(row)], label: value(row) }) : value(row);
    return { title, value, cell, style: index === onPhone.index ? "clip" : "minor clip" };
  }).filter(({ value }) => items.some((row) => value(row) !== ""));
  return [name(kind), ...(withNamespace ? [NAMESPACE] : []), ...own, AGE];
}
