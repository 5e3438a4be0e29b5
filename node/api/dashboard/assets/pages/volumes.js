// @ts-check
// The node, usage, copies, backups and operations of provisioned volumes, in lists and in summaries.

import { useOperations, useStandbys, useUnprotected, useVolumes } from "../api/volumes.js";
import { bytes } from "../model/format.js";
import { h } from "../ui/dom.js";
import { table } from "../ui/table.js";
import { ago, badge, card, empty, failure, meter, objectLink, usageMeter } from "../ui/widgets.js";

/** @import { Operation, Standby, UnprotectedData, Volume } from "../api/volumes.js" */
/** @import { Child } from "../ui/dom.js" */

const STANDBY_ADVICE =
  "The project is down whenever the node with its data is. With x-quorate: {standby: true} in its file, a second node keeps a copy and takes over.";

/** @type {[string, number][]} */
const UNITS = [["d", 86_400], ["h", 3600], ["m", 60]];

/** @param {number} seconds */
function interval(seconds) {
  const [unit, length] = UNITS.find(([, length]) => seconds % length === 0) ?? ["s", 1];
  return `${seconds / length}${unit}`;
}

/** @param {Volume} volume @returns {Child} */
const nodeOf = ({ node }) => node && objectLink({ kind: "Node", name: node });

/** @param {Volume} volume @returns {Child} */
function usageOf({ usedBytes, requestedBytes, hostPath }) {
  if (usedBytes === null) return "–";
  // The request of a volume in place is nominal.
  if (hostPath) return bytes(usedBytes);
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
function verificationOf(volume) {
  if (!volume.verificationError) return lastVerifiedOf(volume);
  return h("span", { title: volume.verificationError }, badge({ tone: "bad", label: "Failed" }));
}

/** @param {Volume} volume @returns {Child} */
function scheduleOf({ schedule }) {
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
  /** @param {(volume: Volume) => Child} show */
  const cell = (show) => (/** @type {any} */ claim) => {
    const volume = find(claim.metadata);
    return volume && show(volume);
  };
  return [
    { title: "Node", style: "minor fluid", value: (claim) => find(claim.metadata)?.node ?? "", cell: cell(nodeOf) },
    { title: "Used", style: "minor number", value: (claim) => find(claim.metadata)?.usedBytes ?? -1, cell: cell(usageOf) },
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
    { title: "Action", cell: ({ action, targetNode }) => (targetNode ? `${action} to ${targetNode}` : action) },
    { title: "Volumes", style: "minor fluid muted", cell: ({ claims }) => claims.join(", ") },
    { title: "Phase", cell: ({ phase }) => badge({ tone: phase === "Succeeded" ? "ok" : phase === "Failed" ? "bad" : "busy", label: phase }) },
    { title: "Progress", style: "fluid", cell: progressOf },
    { title: "Started", style: "minor number muted", cell: ({ created }) => agoOrNever(created) },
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

/** @param {{namespace: string, name: string}} project @param {Volume[]} volumes Its volumes. */
export function standbyCard(project, volumes) {
  const rows = useStandbys(project);
  if (rows.length === 0 && project.name && volumes.some(({ node, replicas }) => node && !replicas?.length)) {
    return card("Standby", empty("None", STANDBY_ADVICE));
  }
  /** @type {import("../ui/table.js").Column[]} */
  const columns = [
    { title: "Data on", value: (standby) => standby.primary },
    { title: "Copy on", value: (standby) => standby.node ?? "none" },
    { title: "Behind", value: (standby) => (standby.copy ? `${standby.copy.lagSeconds} s` : "no copy") },
    { title: "Takes over", style: "wrap", value: describeFailover },
    { title: "Volumes", style: "wrap", value: (standby) => standby.claims.join(", ") },
    { title: "Fault", style: "wrap", value: (standby) => standby.fault ?? "" },
  ];
  return rows.length > 0 && card("Standby", table("standbys", columns, rows));
}

/**
 * Returns the reason why no backup covers a claim or a volume.
 * @param {string} namespace An empty string for an object that has none. @param {string} object `pvc/NAME` or `pv/NAME`.
 */
export const unprotectedReason = (namespace, object) => useUnprotected(namespace).find((data) => data.object === object)?.reason;

/** @param {Volume} volume @returns {[string, Child][]} */
export function volumeFacts(volume) {
  return [
    ["Node", nodeOf(volume)],
    ["Path on the node", volume.hostPath ?? undefined],
    ["Used", usageOf(volume)],
    ["Copies", copiesOf(volume)],
    ...copyFacts(volume),
    ["Last backup", lastBackupOf(volume)],
    ["Last verified", lastVerifiedOf(volume)],
    ["Verification failed", volume.verificationError ?? undefined],
    ["Backup schedule", scheduleOf(volume)],
    ["Operation", volume.operation ?? undefined],
  ];
}
