// @ts-check
// The restore and the failover, and the card that offers them while the machine with a project's data is lost.

import { may } from "../api/access.js";
import { useObjects } from "../api/informer.js";
import { KINDS } from "../api/kinds.js";
import { projectCommand } from "../api/projects.js";
import { useBackups } from "../api/volumes.js";
import { freeBytes } from "../model/disks.js";
import { bytes, duration } from "../model/format.js";
import { allowsNode } from "../model/placement.js";
import { h } from "../ui/dom.js";
import { askToRun, choice } from "../ui/form.js";
import { icon } from "../ui/icons.js";
import { projectLink } from "../ui/router.js";
import { button, checkbox, failure } from "../ui/widgets.js";
import { isStale, observedNode } from "./observed.js";

/** @import { KubeObject } from "../api/kinds.js" */
/** @import { Application } from "../api/projects.js" */
/** @import { Volume } from "../api/volumes.js" */
/** @import { Outage } from "../model/outage.js" */

/** @param {{namespace: string}} owner */
export const mayChangeData = ({ namespace }) => may({ verb: "update", group: "", resource: "persistentvolumeclaims", namespace });

/** @param {{namespace: string}} owner Replacing data stops its pods. */
export const mayReplaceData = ({ namespace }) => mayChangeData({ namespace }) && may({ verb: "delete", group: "", resource: "pods", namespace });

export const mayChooseMachine = () => may({ verb: "update", group: "", resource: "persistentvolumes" });

/**
 * @param {KubeObject[]} [workloads] Those that must follow the data.
 * @returns {string[][]} The machines that accept pods and that their constraints allow, by their free space.
 */
export function machineOptions(workloads = []) {
  const isWitness = (/** @type {KubeObject} */ node) => node.metadata.labels?.["quorate.dev/role"] === "witness";
  const isAllowed = (/** @type {KubeObject} */ node) => workloads.every((workload) => allowsNode(workload, node));
  const nodes = useObjects(KINDS.nodes).items.filter((node) => observedNode(node).tone === "ok" && !isWitness(node) && isAllowed(node));
  return nodes.sort((a, b) => (freeBytes(b) ?? 0) - (freeBytes(a) ?? 0)).map((node) => {
    const [{ name }, free] = [node.metadata, freeBytes(node)];
    return [name, free === undefined ? name : `${name} (${bytes(free)} free)`];
  });
}

/** @param {Application} application Returns the workloads that mount one of its volumes. */
export const workloadsWithData = ({ workloads }) =>
  workloads.filter(({ spec }) => spec.template?.spec.volumes?.some((/** @type {any} */ volume) => volume.persistentVolumeClaim));

/** @param {number} time Unix seconds. The age comes first, because a phone cuts an option off. */
const dated = (time) => `${duration(Date.now() / 1000 - time)} ago (${new Date(1000 * time).toLocaleString()})`;

/**
 * @param {{title: string, volumes: Volume[], workloads?: KubeObject[], effect?: string, outage?: Outage}} subject
 * @param {(snapshot?: string, node?: string) => object} request
 */
export function restore({ title, volumes, workloads, effect, outage }, request) {
  const chosen = { snapshot: "", node: "", dropsStandby: false };
  // The cluster refuses another machine while the present one is Ready, and needs one while it is not.
  const needsMachine = Boolean(outage?.machines.length);
  // It also refuses to prefer a backup to a standby's newer copy, unless the backup is named.
  const needsSnapshot = Boolean(outage?.standby);
  const body = () => {
    const { value = [], error } = useBackups(volumes[0].namespace);
    const own = value.filter((backup) => backup.volumes.some(({ claim }) => volumes.some((volume) => volume.claim === claim))).toReversed();
    const backups = own.map(({ id, time, isForeign }) => [id, `${dated(time)}, ${id.slice(0, 8)}${isForeign ? ", of another cluster" : ""}`]);
    const latest = ["", own.length ? `The latest, from ${dated(own[0].time)}` : "The latest"];
    const allowed = outage && mayChooseMachine() ? machineOptions(workloads) : [];
    // The data is worth restoring even where its services cannot start, but that is never the default.
    const isExcluded = Boolean(outage) && mayChooseMachine() && !allowed.length && machineOptions().length > 0;
    const machines = isExcluded ? [["", "Choose a machine"], ...machineOptions()] : allowed;
    if (needsSnapshot) chosen.snapshot ||= own[0]?.id ?? "";
    if (!machines.some(([name]) => name === chosen.node)) chosen.node = machines[0]?.[0] ?? "";
    return [
      h("p", null, "Its services stop, and its data is replaced with the backup. Everything that was written since then is missing afterwards. ", effect),
      needsMachine && h("p", null, `The data on ${outage?.machines.join(", ")} is given up, even if that machine returns.`),
      outage?.standby && h("p", null, h("strong", null, `The standby on ${outage.standby.node} has the data from ${dated(outage.standby.time)}. Fail over to keep it.`)),
      outage?.standby && checkbox("Discard the standby's copy", chosen, "dropsStandby"),
      isExcluded && h("p", null, "The project's constraints exclude every available machine. Its services start only once you change them."),
      choice("Backup", needsSnapshot ? backups : [latest, ...backups], chosen, "snapshot"),
      machines.length > 0 && choice("Machine", machines, chosen, "node"),
      needsMachine && !machines.length && h("p.muted", null, "This needs another machine that is Ready, and an administrator to choose it."),
      error && failure(error),
    ];
  };
  const isIncomplete = () => (needsMachine && !chosen.node) || (needsSnapshot && !(chosen.snapshot && chosen.dropsStandby));
  askToRun({ title: `Restore ${title}?`, verb: "Restore", isDestructive: true, isIncomplete, body }, () => request(chosen.snapshot || undefined, chosen.node || undefined));
}

/** @param {Application} application */
export function restoreProject(application) {
  const { name, volumes, outage } = application;
  const effect = "The project's files on its machine are replaced too, and its services return to the release that wrote the backup.";
  restore({ title: `project ${name}`, volumes, workloads: workloadsWithData(application), effect, outage }, (snapshot, node) => projectCommand(application, { restore: { snapshot, node } }));
}

/** @param {Application} application */
export function failOver(application) {
  const { standby, machines = [] } = application.outage ?? {};
  const body = () => standby
    ? [
      h("p", null, `The standby on ${standby.node} has every write up to ${dated(standby.time)}. Later ones are lost to the project, and stay on ${machines.join(", ")}.`),
      !standby.isAutomatic && h("p", null, "Make sure that the lost machine is really off. If it is only cut off, its services still run."),
    ]
    : h("p", null, "Its services stop, send their last changes, and start on the standby. Nothing is lost.");
  const request = () => projectCommand(application, { failover: { acceptsLoss: Boolean(standby) } });
  askToRun({ title: `Fail project ${application.name} over?`, verb: "Fail over", isDestructive: true, body }, request);
}

/** @param {Outage} outage @returns {string[]} The ways back, of which the first loses least. */
function describeWaysBack({ machines, standby, backupTime, isRestoring }) {
  // The actions stay, because this restore may itself be waiting for the lost machine.
  const ways = isRestoring ? ["A restore is in progress."] : [];
  if (standby) ways.push(`The standby on ${standby.node} has the data from ${dated(standby.time)}${standby.isAutomatic ? ", and takes over by itself" : ""}.`);
  ways.push(backupTime ? `The last backup is from ${dated(backupTime)}.` : "It has no backup.");
  if (machines.length > 0) ways.push("If the machine returns with its data first, nothing is lost.");
  return ways;
}

/** @param {Application} application Without a quorum no action works, which the banner says. */
export function outageCard(application) {
  const { name, outage } = application;
  if (!outage || isStale()) return null;
  const { machines, standby, backupTime } = outage;
  const loss = machines.length ? `cannot reach its data on ${machines.join(", ")}` : "has lost the machine with its data";
  return h("section.card.problems.outage.bad", { key: projectLink(application) },
    h("header", null, icon("alert"), h("h2", null, h("a", { href: projectLink(application) }, name), ` ${loss}`)),
    h("div.ways", null,
      h("div", null, describeWaysBack(outage).map((way) => h("p", null, way))),
      mayReplaceData(application) && h("div.tools", null,
        standby && button(`Fail over to ${standby.node}`, () => failOver(application), "primary"),
        backupTime && button("Restore from the backup", () => restoreProject(application), standby ? "" : "primary"))));
}
