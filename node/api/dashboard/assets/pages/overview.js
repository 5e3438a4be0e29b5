// @ts-check
// The overview: problems, applications, backups, free space, fault tolerance, the nodes with their pods, and recent events.

import { command, json } from "../api/client.js";
import { useHealth } from "../api/health.js";
import { useObjects } from "../api/informer.js";
import { KINDS, WORKLOADS } from "../api/kinds.js";
import { bytes, count } from "../model/format.js";
import { h } from "../ui/dom.js";
import { selectedNamespace } from "../ui/router.js";
import { usePoll } from "../ui/runtime.js";
import { table } from "../ui/table.js";
import { badge, card, empty, pageHeader, pending } from "../ui/widgets.js";
import { addNodeButton } from "./actions.js";
import { eventColumns, newestFirst } from "./columns.js";
import { legend, nodeMap } from "./node-map.js";
import { observedNode, observedPod, observedWorkload } from "./observed.js";
import { problemsIn, withCode } from "./problems.js";
import { projectsTable } from "./projects.js";
import { setupButtons } from "./setup.js";
import { agoOrNever } from "./volumes.js";

/** @import { Child } from "../ui/dom.js" */

const RECENT_EVENTS = 8;

const LOSS_POLL_INTERVAL = 3000;
const TARGET_POLL_INTERVAL = 10_000;

/** A lost node may leave a request unanswered, which would stop the polling. */
const LOSS_TIMEOUT = 15_000;

/** @returns {{value?: {survives?: boolean, message: string}, error?: any}} A `LossSummary` of `proto/src/rpc/node_loss.rs`. */
const useNodeLoss = () => usePoll("node loss", LOSS_POLL_INTERVAL, () => json("/dashboard/node-loss", { signal: AbortSignal.timeout(LOSS_TIMEOUT) }));

/** @param {string} title @param {string} href @param {Child} value @param {Child} detail @param {string} [tone] */
const stat = (title, href, value, detail, tone) =>
  h("a.stat", { key: title, href, class: tone }, h("span.muted", null, title), h("strong", null, value), h("div.detail", null, detail));

/** @param {import("../api/health.js").Health} health */
function tolerance({ state, cluster }) {
  const title = "Fault tolerance";
  if (state === "no-quorum") return stat(title, "#/nodes", "No quorum", "Writes are blocked", "bad");
  if (state !== "live" || !cluster) return stat(title, "#/nodes", "–", state === "live" ? "You do not have permission" : "Unknown");
  const { value: loss, error } = useNodeLoss();
  const verdict = loss?.message ?? (error ? `not predicted: ${error.message}` : "not predicted yet");
  const detail = [h("div", null, `Tolerates ${cluster.tolerance}`), h("div", null, withCode(`Node loss: ${verdict}`))];
  if (!cluster.tolerates) return stat(title, "#/nodes", "Survives no failure", detail, "busy");
  // The prediction covers one lost node, however many the quorum tolerates.
  if (loss?.survives) return stat(title, "#/nodes", "Survives 1 failure", detail, "ok");
  if (loss?.survives === false) return stat(title, "#/nodes", "Depends on single nodes", detail, "busy");
  return stat(title, "#/nodes", `Quorum survives ${count(cluster.tolerates, "failure")}`, detail);
}

/**
 * @param {string} title @param {boolean} isLoaded
 * @param {import("../model/status.js").Status[]} statuses Those at rest do not count.
 */
function readiness(title, isLoaded, statuses) {
  const href = `#/${title.toLowerCase()}`;
  if (!isLoaded) return stat(title, href, "–", "Unknown");
  const number = (/** @type {string} */ tone) => statuses.filter((status) => status.tone === tone).length;
  const active = statuses.length - number("idle");
  const others = [...Map.groupBy(statuses.filter(({ tone }) => tone === "busy" || tone === "bad"), ({ label }) => label)];
  const groups = others.map(([label, group]) => h("div", null, `${group.length} ${label}`));
  if (number("stale") > 0) return stat(title, href, "Unknown", [...groups, `${number("stale")} last seen ready`]);
  const detail = groups.length ? groups : active ? "All ready" : "None running";
  return stat(title, href, [number("ok").toLocaleString("en"), h("small", null, ` / ${active.toLocaleString("en")} ready`)], detail);
}

/** @returns {{value?: {target: {location: string, lastSiteBackup: number | null} | null}, error?: any}} */
const useBackupTarget = () => usePoll("backup target", TARGET_POLL_INTERVAL,
  async () => ({ target: JSON.parse(await command({ backupTarget: {} }, AbortSignal.timeout(LOSS_TIMEOUT))) }));

/** @param {ReturnType<typeof useBackupTarget>} backups */
function lastBackup({ value }) {
  const [title, href] = ["Last backup", "#/persistentvolumeclaims"];
  if (!value) return stat(title, href, "–", "Unknown");
  if (!value.target) return stat(title, href, "None", "Nothing is backed up", "busy");
  return stat(title, href, agoOrNever(value.target.lastSiteBackup), value.target.location);
}

/** @param {import("../api/kinds.js").KubeObject[]} nodes */
function freeSpace(nodes) {
  const measured = nodes.map(({ metadata }) => ({ name: metadata.name, free: Number(metadata.annotations?.["quorate.dev/volume-free-bytes"] ?? NaN) }));
  const [fullest] = measured.filter(({ free }) => free >= 0).sort((a, b) => a.free - b.free);
  return stat("Free space", "#/nodes", fullest ? bytes(fullest.free) : "–", fullest ? `On the fullest node, ${fullest.name}` : "Unknown");
}

export function overviewPage() {
  const backups = useBackupTarget();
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
    pageHeader(["Overview", problems.isHealthy && badge({ tone: "ok", label: "No problems" })], [setupButtons(backups.value?.target === null), addNodeButton()]),
    problems.content,
    card("Applications", projectsTable(namespace)),
    h("div.stats", null,
      tolerance(health),
      lastBackup(backups),
      freeSpace(nodes.items),
      readiness("Nodes", nodes.isLoaded, nodes.items.map(observedNode)),
      readiness("Workloads", controllers[0].isLoaded, workloads.map(observedWorkload)),
      readiness("Pods", pods.isLoaded, podStatuses)),
    [cluster?.next, ...(cluster?.waits ?? [])].filter(Boolean).map((text) => h("p.muted", { key: text }, `Membership: ${text}`)),
    h("div.map-header", null, h("h2", null, "Nodes and pods"), legend()),
    pending(pods) || (!nodes.error && pending(nodes)) || nodeMap(nodes.items, pods.items, cluster),
    card("Recent events",
      pending(events) || table("recent", columns, newestFirst(events.items).slice(0, RECENT_EVENTS), { whenEmpty: empty("No events") }),
      h("a", { href: "#/events" }, "All events")),
  ];
}
