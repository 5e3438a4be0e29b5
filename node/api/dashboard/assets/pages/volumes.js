// @ts-check
// The node, usage, copies, backups and operations of provisioned volumes, in lists and in summaries.

import { useOperations, useUnprotected, useVolumes } from "../api/volumes.js";
import { bytes, duration } from "../model/format.js";
import { hasChosenSize, volumeName } from "../model/project.js";
import { h } from "../ui/dom.js";
import { table } from "../ui/table.js";
import { ago, badge, card, facts, failure, meter, objectLink, usageMeter } from "../ui/widgets.js";

/** @import { KubeObject } from "../api/kinds.js" */
/** @import { Operation, Schedule, Standby, UnprotectedData, Volume } from "../api/volumes.js" */
/** @import { Child } from "../ui/dom.js" */

const STANDBY_ADVICE =
  "None, so the project is down whenever the machine with its data is. With x-quorate: {standby: true} in its file, a second one keeps a copy and takes over.";

/** @type {[string, number][]} */
const UNITS = [["d", 86_400], ["h", 3600], ["m", 60]];

/** @param {number} seconds */
function interval(seconds) {
  const [unit, length] = UNITS.find(([, length]) => seconds % length === 0) ?? ["s", 1];
  return `${seconds / length}${unit}`;
}

/** @param {Volume} volume @returns {Child} */
const nodeOf = ({ node }) => node && objectLink({ kind: "Node", name: node });

/** @param {Volume} volume @param {KubeObject} claim @returns {Child} */
function usageOf(volume, claim) {
  const { usedBytes, requestedBytes } = volume;
  if (usedBytes === null) return "–";
  if (!hasChosenSize(claim, volume)) return bytes(usedBytes);
  const fraction = Math.min(1, usedBytes / Math.max(1, requestedBytes));
  return h("span.ratio", { title: `${bytes(usedBytes)} used, ${bytes(requestedBytes)} requested` }, usageMeter(fraction), bytes(usedBytes));
}

/** @param {number | null} time A Unix timestamp. @returns {Child} */
export const agoOrNever = (time) => (time === null ? "Never" : ago(new Date(1000 * time).toISOString(), " ago"));

/** @param {Volume} volume @returns {Child} */
const lastBackupOf = ({ lastBackup }) => agoOrNever(lastBackup);

/** @param {Volume} volume @returns {Child} */
const lastVerifiedOf = ({ lastVerified, isPartlyVerified }) => (lastVerified === undefined ? "–" : [agoOrNever(lastVerified), isPartlyVerified && ", in part"]);

/** @param {Volume} volume @returns {Child} A failure hides the earlier success. */
export function verificationOf(volume) {
  if (!volume.verificationError) return lastVerifiedOf(volume);
  return h("span", { title: volume.verificationError }, badge({ tone: "bad", label: "Failed" }));
}

/** @param {{schedule: Schedule | null}} owner A volume or the site. @returns {string} */
export function scheduleOf({ schedule }) {
  if (!schedule) return "None";
  const { everySeconds, keep, keepDaily, keepWeekly, keepMonthly } = schedule;
  const counts = [keep, keepDaily && `${keepDaily} daily`, keepWeekly && `${keepWeekly} weekly`, keepMonthly && `${keepMonthly} monthly`];
  return `Every ${interval(everySeconds)}, keeping ${counts.filter(Boolean).join(", ")}`;
}

/** @param {Volume} volume @returns {Child} The number of current copies, out of all if the volume is replicated. */
const copiesOf = ({ copies, replicas = [] }) => (replicas.length > 0 ? `${copies} of ${replicas.length}` : String(copies));

/** @param {Volume} volume @returns {[string, Child][]} */
function copyFacts({ replicas = [] }) {
  return replicas.map(({ node, state, isServing, waiting }) => {
    const details = [state === "InSync" ? "In sync" : state, isServing && "serving", waiting];
    return [`Copy on ${node}`, details.filter(Boolean).join(", ")];
  });
}

/** @param {string} namespace @returns {import("../ui/table.js").Column[]} The further columns of the list of claims. */
export function volumeColumns(namespace) {
  const find = useVolumes(namespace);
  /** @param {(volume: Volume, claim: KubeObject) => Child} show */
  const cell = (show) => (/** @type {any} */ claim) => {
    const volume = find(claim.metadata);
    return volume && show(volume, claim);
  };
  return [
    { title: "Machine", style: "minor fluid", isFolded: true, value: (claim) => find(claim.metadata)?.node ?? "", cell: cell(nodeOf) },
    { title: "Used", style: "number", value: (claim) => find(claim.metadata)?.usedBytes ?? -1, cell: cell(usageOf) },
    { title: "Copies", style: "minor number", value: (claim) => find(claim.metadata)?.copies ?? -1, cell: cell(copiesOf) },
    { title: "Last backup", style: "number muted", value: (claim) => -(find(claim.metadata)?.lastBackup ?? 0), cell: cell(lastBackupOf) },
    { title: "Verified", style: "minor number muted", value: (claim) => -(find(claim.metadata)?.lastVerified ?? 0), cell: cell(verificationOf) },
  ];
}

/** @param {Operation} operation @returns {Child} */
function progressOf({ phase, progress, waiting, error }) {
  if (error || phase === "Succeeded") return error;
  if (waiting || !progress?.totalBytes) return waiting;
  const { doneBytes, totalBytes } = progress;
  return h("span.ratio", null, meter(doneBytes / totalBytes), `${bytes(doneBytes)} of ${bytes(totalBytes)}`);
}

/** @param {Volume[]} volumes Of one namespace. @returns {Child} The card with their operations, if there are any. */
export function operationsCard(volumes) {
  if (!volumes.length) return null;
  const { value = [], error } = useOperations(volumes[0].namespace);
  const rows = value.filter(({ claims }) => volumes.some(({ claim }) => claims.includes(claim))).toReversed();
  if (error) return card("Operations", failure(error));
  return rows.length > 0 && card("Operations", table("operations", [
    { title: "Action", style: "name", cell: ({ action, targetNode }) => (targetNode ? `${action} to ${targetNode}` : action) },
    { title: "Volumes", style: "minor fluid muted", cell: ({ claims }) => claims.map(volumeName).join(", ") },
    { title: "Phase", cell: ({ phase }) => badge({ tone: phase === "Succeeded" ? "ok" : phase === "Failed" ? "bad" : "busy", label: phase }) },
    { title: "Progress", style: "fluid", cell: progressOf },
    { title: "Started", style: "minor number muted", isFolded: true, cell: ({ created }) => agoOrNever(created) },
  ], rows, { pageSize: 5 }));
}

/**
 * Returns the card with the data that no backup covers, if there is any.
 * @param {string} namespace @param {(data: UnprotectedData) => boolean} [isShown] @returns {Child}
 */
export function unprotectedCard(namespace, isShown = () => true) {
  const rows = useUnprotected(namespace).filter(isShown);
  /** @type {import("../ui/table.js").Column[]} */
  const columns = [
    { title: "Object", style: "name", value: (data) => data.object },
    { title: "Reason", style: "wrap", value: (data) => data.reason },
  ];
  if (!namespace) columns.splice(1, 0, { title: "Namespace", style: "minor", value: (data) => data.namespace ?? "" });
  return rows.length > 0 && card("Not protected by backups", table("unprotected", columns, rows));
}

/** @param {Standby} standby */
function describeFailover({ failoverSeconds, manualBecause, isArmed }) {
  if (failoverSeconds == null) return "On request";
  if (manualBecause) return `Only on request, because ${manualBecause}`;
  return isArmed ? `By itself after ${failoverSeconds} s` : "Not by itself at present";
}

/** @param {import("../api/projects.js").Application} application */
export function standbyCard({ name, volumes, standbys }) {
  if (standbys.length === 0) {
    const couldHaveOne = name && volumes.some(({ node, replicas }) => node && !replicas?.length);
    return couldHaveOne && card("Standby", h("p.note", null, STANDBY_ADVICE));
  }
  return card("Standby", standbys.map((standby) => h("div.row", null, facts([
    ["Volumes", standbys.length > 1 && standby.claims.join(", ")],
    ["Data on", standby.primary],
    ["Copy on", standby.node ?? "No machine"],
    ["Age of the copy", standby.copy ? duration(standby.copy.lagSeconds) : "No usable copy"],
    ["Takes over", describeFailover(standby)],
    ["Fault", standby.fault],
  ]))));
}

/**
 * Returns the reason why no backup covers a claim or a volume.
 * @param {string} namespace An empty string for an object that has none. @param {string} object `pvc/NAME` or `pv/NAME`.
 */
export const unprotectedReason = (namespace, object) => useUnprotected(namespace).find((data) => data.object === object)?.reason;

/** @param {Volume} volume @param {KubeObject} object Its claim or its PersistentVolume. @returns {[string, Child][]} */
export function volumeFacts(volume, object) {
  return [
    ["Node", nodeOf(volume)],
    ["Path on the node", volume.hostPath ?? undefined],
    ["Used", usageOf(volume, object)],
    ["Copies", copiesOf(volume)],
    ...copyFacts(volume),
    ["Last backup", lastBackupOf(volume)],
    ["Last verified", lastVerifiedOf(volume)],
    ["Verification failed", volume.verificationError ?? undefined],
    ["Backup schedule", scheduleOf(volume)],
    ["Operation", volume.operation ?? undefined],
  ];
}
