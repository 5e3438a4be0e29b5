// @ts-check
// The picture of the nodes, with one tile for each pod.

import { KINDS } from "../api/kinds.js";
import { MAX_MEASURED_NODES, useNodeUsage } from "../api/usage.js";
import { fullest, usedBytes } from "../model/disks.js";
import { bytes, count, cpu, quantity } from "../model/format.js";
import { memberOf, workloadOf } from "../model/status.js";
import { h } from "../ui/dom.js";
import { linkTo } from "../ui/router.js";
import { badge, usageMeter } from "../ui/widgets.js";
import { nodeAddress } from "./columns.js";
import { isStale, observedNode, observedPod } from "./observed.js";

/** @import { KubeObject } from "../api/kinds.js" */

/** Tiles have labels while no node has more pods than this. */
const MAX_LABELLED = 24;

/** @type {WeakMap<KubeObject, {variant: string, node: import("../ui/dom.js").VNode}>} Unchanged tiles are not patched. */
const tileCache = new WeakMap();

/** @param {KubeObject} pod @param {boolean} isLabelled @param {boolean} isLost Whether its node is unreachable. */
function tile(pod, isLabelled, isLost) {
  const { tone, label } = isLost ? { tone: "lost", label: "On an unreachable node" } : observedPod(pod);
  const variant = `${isLabelled} ${label}`;
  const cached = tileCache.get(pod);
  if (cached?.variant === variant) return cached.node;
  const title = `${pod.metadata.namespace}/${pod.metadata.name}: ${label}`;
  // The node's page lists the same pods, without thousands of tab stops.
  const props = { key: pod.metadata.uid, class: tone, href: linkTo(KINDS.pods, pod.metadata), title, tabindex: !isLabelled && "-1" };
  const node = h("a.tile", props, isLabelled && workloadOf(pod).name);
  tileCache.set(pod, { variant, node });
  return node;
}

/** @param {KubeObject[]} pods @param {boolean} isLabelled */
const tiles = (pods, isLabelled, isLost = false) =>
  h("div.tiles", { class: !isLabelled && "dense" }, pods.length ? pods.map((pod) => tile(pod, isLabelled, isLost)) : h("span.muted", null, "No pods"));

/** @param {KubeObject} node @param {boolean} isLost */
function gauges(node, isLost) {
  const usage = isLost ? undefined : useNodeUsage(node);
  const latest = usage?.points.at(-1);
  const disk = fullest(usage?.disks);
  const { capacity = {} } = node.status ?? {};
  /** @param {string} name @param {number | undefined} used @param {number} total @param {(value: number) => string} format */
  const gauge = (name, used, total, format) =>
    h("div.gauge", { title: total > 0 && `${name}: ${format(total)} in total` },
      h("span", null, name), h("span", null, used === undefined ? "–" : format(used)), usageMeter((used ?? 0) / total));
  return h("div.gauges", null,
    gauge("CPU", latest?.cpu, 1000 * quantity(capacity.cpu), cpu),
    gauge("Memory", latest?.memory, quantity(capacity.memory), bytes),
    gauge("Disk used", disk && usedBytes(disk), disk?.capacityBytes ?? 0, bytes));
}

/** @param {KubeObject[]} nodes @param {KubeObject[]} pods @param {any} cluster The `ClusterHealth`. */
export function nodeMap(nodes, pods, cluster) {
  const names = new Set(nodes.map((node) => node.metadata.name));
  const byNode = Map.groupBy(pods, (pod) => (names.has(pod.spec.nodeName) ? pod.spec.nodeName : ""));
  const isLabelled = [...byNode].every(([name, group]) => !name || group.length <= MAX_LABELLED);
  const cards = nodes.map((node) => {
    const [member, own] = [memberOf(cluster, node.metadata.name), byNode.get(node.metadata.name) ?? []];
    const status = observedNode(node);
    const isLost = status.label === "Unreachable";
    return h("article.node", { key: node.metadata.uid, class: isLost && "down" },
      h("header", null,
        h("a.name", { href: linkTo(KINDS.nodes, node.metadata) }, node.metadata.name),
        member && h("span.role", { class: member.role }, member.role),
        badge(status)),
      h("p.muted", null, [nodeAddress(node), member?.zone, count(own.length, "pod")].filter(Boolean).join(" · ")),
      tiles(own, isLabelled, isLost),
      nodes.length <= MAX_MEASURED_NODES && gauges(node, isLost));
  });
  const unplaced = byNode.get("");
  return [
    cards.length > 0 && h("div.nodes", null, cards),
    unplaced && h("article.unplaced", null,
      h("p.muted", null, count(unplaced.length, "pod"), nodes.length > 0 && " without a node"),
      tiles(unplaced, unplaced.length <= MAX_LABELLED)),
  ];
}

export function legend() {
  const healthy = isStale() ? ["stale", "Was ready"] : ["ok", "Ready"];
  const entries = [healthy, ["busy", "Starting"], ["bad", "Failing"], ["idle", "Ending or done"], ["lost", "Unreachable"]];
  return h("div.legend", null, entries.map(([tone, label]) => h("span", null, h("span.swatch", { class: tone }), label)));
}
