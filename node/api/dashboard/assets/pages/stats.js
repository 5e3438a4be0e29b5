// @ts-check
// The figures about the whole cluster: fault tolerance, readiness, the last backup and free space.

import { json } from "../api/client.js";
import { useBackupTarget } from "../api/volumes.js";
import { freeBytes } from "../model/disks.js";
import { bytes, count } from "../model/format.js";
import { h } from "../ui/dom.js";
import { usePoll } from "../ui/runtime.js";
import { withCode } from "./problems.js";
import { agoOrNever } from "./volumes.js";

/** @import { KubeObject } from "../api/kinds.js" */
/** @import { Child } from "../ui/dom.js" */

const LOSS_POLL_INTERVAL = 3000;

/** A lost node may leave a request unanswered, which would stop the polling. */
const LOSS_TIMEOUT = 15_000;

/** @returns {{value?: {survives?: boolean, message: string}, error?: any}} A `LossSummary` of `proto/src/rpc/node_loss.rs`. */
const useNodeLoss = () => usePoll("node loss", LOSS_POLL_INTERVAL, () => json("/dashboard/node-loss", { signal: AbortSignal.timeout(LOSS_TIMEOUT) }));

/** @param {string} title @param {string} href @param {Child} value @param {Child} detail @param {string} [tone] */
const stat = (title, href, value, detail, tone) =>
  h("a.stat", { key: title, href, class: tone }, h("span.muted", null, title), h("strong", null, value), h("div.detail", null, detail));

/** @param {import("../api/health.js").Health} health */
export function tolerance({ state, cluster }) {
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
 * @param {string} title @param {string} href @param {boolean} isLoaded
 * @param {import("../model/status.js").Status[]} statuses Those at rest do not count.
 */
export function readiness(title, href, isLoaded, statuses) {
  if (!isLoaded) return stat(title, href, "–", "Unknown");
  const number = (/** @type {string} */ tone) => statuses.filter((status) => status.tone === tone).length;
  const active = statuses.length - number("idle");
  const others = [...Map.groupBy(statuses.filter(({ tone }) => tone === "busy" || tone === "bad"), ({ label }) => label)];
  const groups = others.map(([label, group]) => h("div", null, `${group.length} ${label}`));
  if (number("stale") > 0) return stat(title, href, "Unknown", [...groups, `${number("stale")} last seen ready`]);
  const detail = groups.length ? groups : active ? "All ready" : "None running";
  return stat(title, href, [number("ok").toLocaleString("en"), h("small", null, ` / ${active.toLocaleString("en")} ready`)], detail);
}

export function lastBackup() {
  const [title, href] = ["Last backup", "#/backups"];
  const target = useBackupTarget().value;
  if (target === undefined) return stat(title, href, "–", "Unknown");
  if (target === null) return stat(title, href, "None", "Nothing is backed up", "busy");
  return stat(title, href, agoOrNever(target.lastSiteBackup), target.location);
}

/** @param {KubeObject[]} nodes */
export function freeSpace(nodes) {
  const [fullest] = nodes.filter((node) => freeBytes(node) !== undefined).sort((a, b) => Number(freeBytes(a)) - Number(freeBytes(b)));
  if (!fullest) return stat("Free space", "#/nodes", "–", "Unknown");
  return stat("Free space", "#/nodes", bytes(Number(freeBytes(fullest))), `On the fullest machine, ${fullest.metadata.name}`);
}
