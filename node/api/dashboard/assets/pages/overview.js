// @ts-check
// The overview of the Kubernetes objects: problems, readiness, the nodes with their pods, and recent events.

import { useHealth } from "../api/health.js";
import { useObjects } from "../api/informer.js";
import { KINDS, WORKLOADS } from "../api/kinds.js";
import { h } from "../ui/dom.js";
import { selectedNamespace } from "../ui/router.js";
import { table } from "../ui/table.js";
import { badge, card, empty, pageHeader, pending } from "../ui/widgets.js";
import { eventColumns, newestFirst } from "./columns.js";
import { legend, nodeMap } from "./node-map.js";
import { observedNode, observedPod, observedWorkload } from "./observed.js";
import { problemsIn } from "./problems.js";
import { readiness, tolerance } from "./stats.js";

const RECENT_EVENTS = 8;

export function overviewPage() {
  const namespace = selectedNamespace();
  const health = useHealth();
  const { cluster } = health;
  const [nodes, pods, events] = [KINDS.nodes, KINDS.pods, KINDS.events].map((kind) => useObjects(kind, { namespace }));
  const controllers = WORKLOADS.map((kind) => useObjects(kind, { namespace }));
  const workloads = controllers.flatMap(({ items }) => items);
  const problems = problemsIn(namespace);
  // The health of the cluster covers no workers, so their pods are judged by their nodes.
  const lost = new Set(nodes.items.filter((node) => observedNode(node).label === "Unreachable").map((node) => node.metadata.name));
  const podStatuses = pods.items.map((pod) => observedPod(pod, lost.has(pod.spec.nodeName)));
  const columns = eventColumns({ withObject: true, withNamespace: !namespace });
  return [
    pageHeader(["Overview", problems.isHealthy && badge({ tone: "ok", label: "No problems" })]),
    problems.content,
    h("div.stats", null,
      tolerance(health),
      readiness("Nodes", "#/nodes", nodes.isLoaded, nodes.items.map(observedNode)),
      readiness("Workloads", "#/workloads", controllers[0].isLoaded, workloads.map(observedWorkload)),
      readiness("Pods", "#/pods", pods.isLoaded, podStatuses)),
    [cluster?.next, ...(cluster?.waits ?? [])].filter(Boolean).map((text) => h("p.muted", { key: text }, `Membership: ${text}`)),
    h("div.map-header", null, h("h2", null, "Nodes and pods"), legend()),
    pending(pods) || (!nodes.error && pending(nodes)) || nodeMap(nodes.items, pods.items, cluster),
    card("Recent events",
      pending(events) || table("recent", columns, newestFirst(events.items).slice(0, RECENT_EVENTS), { whenEmpty: empty("No events") }),
      h("a", { href: "#/events" }, "All events")),
  ];
}
