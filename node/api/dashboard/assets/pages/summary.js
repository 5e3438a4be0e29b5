// @ts-check
// The summary tab of an object: the parts that all kinds share, around those of its kind.

import { useObjects } from "../api/informer.js";
import { KINDS } from "../api/kinds.js";
import { LAST_APPLIED } from "../model/secrets.js";
import { h } from "../ui/dom.js";
import { table } from "../ui/table.js";
import { ago, card, chips, empty, facts, objectLink, pending } from "../ui/widgets.js";
import { applicationsTable } from "./applications.js";
import { eventColumns, newestFirst, podColumns } from "./columns.js";
import { explanation } from "./explanation.js";
import { listOf } from "./sections.js";
import { configSummary } from "./summary/config.js";
import { ingressSummary, serviceSummary } from "./summary/network.js";
import { nodeSummary } from "./summary/node.js";
import { podSummary } from "./summary/pod.js";
import { usageCard } from "./summary/usage.js";
import { volumeSummary } from "./summary/volume.js";
import { workloadSummary } from "./summary/workload.js";

/** @import { Kind, KubeObject } from "../api/kinds.js" */
/** @import { Child } from "../ui/dom.js" */
/** @typedef {{facts: [string, Child][], lead?: Child, cards?: Child}} Summary `lead` comes before the usage charts. */

/** @type {Record<string, ((object: KubeObject) => Summary) | undefined>} By the list that shows the kind. */
const SUMMARIES = {
  workloads: workloadSummary,
  pods: podSummary,
  nodes: nodeSummary,
  services: serviceSummary,
  ingresses: ingressSummary,
  configmaps: configSummary,
  secrets: configSummary,
  persistentvolumeclaims: volumeSummary,
  persistentvolumes: volumeSummary,
  namespaces: (namespace) => ({ ...genericSummary(namespace), lead: card("Applications", applicationsTable(namespace.metadata.name)) }),
};

/** @param {KubeObject} object @returns {Summary} The top-level scalars of `spec` and `status`. */
function genericSummary({ spec, status }) {
  const scalars = Object.entries({ ...spec, ...status }).filter(([, value]) => typeof value !== "object");
  return { facts: scalars.map(([key, value]) => [key, String(value)]) };
}

/** @param {KubeObject} object */
function conditionsCard({ status }) {
  // A custom resource may have anything in these fields.
  const conditions = Array.isArray(status?.conditions) ? status.conditions.filter(Boolean) : [];
  const text = (/** @type {unknown} */ value) => (typeof value === "string" ? value : "");
  return conditions.length > 0 && card("Conditions", table("conditions", [
    { title: "Type", style: "minor", isFolded: true, cell: (row) => text(row.type) },
    { title: "Status", style: "minor", isFolded: true, cell: (row) => text(row.status) },
    { title: "Reason", style: "wrap muted", cell: (row) => text(row.message) || text(row.reason) },
    { title: "Since", style: "minor number muted", cell: (row) => ago(text(row.lastTransitionTime)) },
  ], conditions));
}

/** @param {KubeObject} object */
function eventsCard({ kind, metadata }) {
  // The events of cluster-scoped objects are in `default`. Any tenant could write one elsewhere.
  const events = useObjects(KINDS.events, { namespace: metadata.namespace ?? "default", fields: `involvedObject.kind=${kind},involvedObject.name=${metadata.name}` });
  return card("Events", pending(events) || table("events", eventColumns(), newestFirst(events.items), { whenEmpty: empty("No recent events"), pageSize: 10 }));
}

/**
 * @param {Kind} kind @param {KubeObject} object
 * @param {import("../model/status.js").Status | undefined} status
 * @param {ReturnType<typeof import("./related.js").usePods>} related
 */
export function summaryTab(kind, object, status, related) {
  const { namespace, name, labels, creationTimestamp, ownerReferences = [] } = object.metadata;
  const { [LAST_APPLIED]: _, ...annotations } = object.metadata.annotations ?? {};
  const summary = (SUMMARIES[listOf(kind.id)] ?? genericSummary)(object);
  const lacksEndpoints = kind === KINDS.services && related?.informer.isLoaded && !related.pods.length;
  const needsExplanation = status?.tone === "bad" || (status?.tone === "busy" && kind !== KINDS.nodes && kind !== KINDS.jobs) || lacksEndpoints;
  return h("div.summary", null,
    h("div.primary", null,
      needsExplanation && card("Why", explanation({ kind: kind.kind, namespace, name }, status?.label ?? "")),
      summary.lead,
      status && usageCard(object, kind === KINDS.nodes ? [object] : (related?.pods ?? []).filter((pod) => pod.spec.nodeName)),
      related && kind !== KINDS.pods && card("Pods",
        pending(related.informer) || table("pods", podColumns(!namespace).filter(({ title }) => title !== "IP" && (namespace || title !== "Node")), related.pods, { whenEmpty: empty("No pods"), pageSize: 20 })),
      summary.cards,
      conditionsCard(object),
      eventsCard(object)),
    card("Details", facts([
      ...summary.facts,
      ["Owner", ownerReferences.map((/** @type {any} */ owner) => h("div", null, objectLink({ ...owner, namespace }, `${owner.kind} ${owner.name}`)))],
      ["Created", ago(creationTimestamp, " ago")],
      ["Labels", chips(labels)],
      ["Annotations", chips(annotations)],
    ])));
}
