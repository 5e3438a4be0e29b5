// @ts-check
// The actions on projects and on volumes. The node runs them as `quorate compose` and `quorate volume`.

import { may } from "../api/access.js";
import { command } from "../api/client.js";
import { projectCommand } from "../api/projects.js";
import { jobSchedule } from "../model/status.js";
import { ask } from "../ui/dialog.js";
import { h } from "../ui/dom.js";
import { askToRun, choice } from "../ui/form.js";
import { button, checkbox } from "../ui/widgets.js";
import { observedWorkload } from "./observed.js";
import { failOver, machineOptions, mayChangeData, mayChooseMachine, mayReplaceData, restore, restoreProject, workloadsWithData } from "./recovery.js";
import { mayDeploy, rollBack } from "./releases.js";

/** @import { KubeObject } from "../api/kinds.js" */
/** @import { Application } from "../api/projects.js" */
/** @import { Volume } from "../api/volumes.js" */

/** The verb and the effect of each `ProjectAction` that starts or stops services. */
const LIFECYCLE = {
  restart: ["Restart", "All of its services stop and start again, and are unavailable meanwhile."],
  stop: ["Stop", "All of its services stop until you start them again, also across reboots. Their data is kept."],
  start: ["Start", "Its stopped services start, and those that have finished run again."],
};

/** @param {string} title @param {object} request */
function backUp(title, request) {
  const body = () => h("p", null, "The data is copied to the cluster's backup target. Its services may be frozen for a moment.");
  askToRun({ title: `Back up ${title}?`, verb: "Back up", body }, () => request);
}

/** @param {string} title @param {Volume[]} volumes @param {(node: string) => object} request @param {KubeObject[]} [workloads] */
function move(title, volumes, request, workloads) {
  const chosen = { node: "" };
  const isElsewhere = (/** @type {string[]} */ [name]) => volumes.some(({ node }) => node !== name);
  const body = () => [
    h("p", null,
      "The data is copied while its services run. They then stop for the last changes, and start on the new machine. Volumes of one service move together.",
      volumes.some(({ hostPath }) => hostPath) && " Bind mounts get the same paths there, and the original directories stay in place."),
    choice("Machine", [["", "Choose a machine"], ...machineOptions(workloads).filter(isElsewhere)], chosen, "node"),
  ];
  askToRun({ title: `Move ${title}?`, verb: "Move", isDestructive: true, isIncomplete: () => !chosen.node, body }, () => request(chosen.node));
}

/** @param {Volume | undefined} volume @param {string} [style] */
export function volumeButtons(volume, style) {
  if (!volume || !mayChangeData(volume)) return null;
  const { namespace, claim } = volume;
  const title = `volume ${claim}`;
  const request = (/** @type {object} */ action) => ({ volume: { namespace, action } });
  return [
    volume.volume && button("Back up", () => backUp(title, request({ backup: { claims: [claim] } })), style),
    mayReplaceData(volume) && button("Restore", () => restore({ title, volumes: [volume] }, (snapshot) => request({ restore: { claim, snapshot } })), style),
    volume.volume && mayReplaceData(volume) && mayChooseMachine() &&
      button("Move", () => move(title, [volume], (node) => request({ move: { claim, node } })), style),
  ];
}

/**
 * Returns the actions on an application's backups. Volumes outside projects need not share a backup, so each one is
 * restored by itself.
 * @param {Application} application @param {string} [style]
 */
export function backupButtons(application, style) {
  const { namespace, name, volumes, outage } = application;
  if (!volumes.length || !mayChangeData(application)) return null;
  const claims = volumes.filter(({ volume }) => volume).map(({ claim }) => claim);
  const start = () => name
    ? backUp(`project ${name}`, projectCommand(application, "backup"))
    : backUp(`the volumes of namespace ${namespace}`, { volume: { namespace, action: { backup: { claims } } } });
  return [
    !outage && claims.length > 0 && button("Back up", start, style),
    outage?.standby && mayReplaceData(application) && button("Fail over", () => failOver(application), style),
    name && mayReplaceData(application) && button("Restore", () => restoreProject(application), style),
  ];
}

/** @param {Application} application */
function deleteProject(application) {
  const hasVolumes = application.volumes.length > 0;
  const chosen = { volumes: false };
  const body = () => [
    h("p", null, "Its services stop and are deleted, with the files that they have outside their volumes."),
    hasVolumes && checkbox("Also delete its volumes", chosen, "volumes"),
    hasVolumes && h("p", null, chosen.volumes
      ? "The data in its named and anonymous volumes is deleted for good. That of bind mounts stays, and so do its backups."
      : "Its data and its releases stay, so a later deployment continues with them."),
  ];
  askToRun({ title: `Delete project ${application.name}?`, verb: "Delete", isDestructive: true, body }, () => projectCommand(application, { delete: chosen }));
}

/** @param {Application} application Returns those of Start, Restart and Stop that would change something. */
function lifecycleButtons(application) {
  const { namespace, name, workloads } = application;
  if (!workloads.length || !may({ verb: "patch", group: "apps", resource: "deployments", namespace })) return null;
  /** @param {keyof typeof LIFECYCLE} action @param {string} [style] */
  const offer = (action, style) => {
    const [verb, effect] = LIFECYCLE[action];
    const question = { title: `${verb} project ${name}?`, verb, isDestructive: action !== "start", body: () => h("p", null, effect) };
    return button(verb, () => askToRun(question, () => projectCommand(application, action)), style);
  };
  const services = workloads.filter((workload) => !jobSchedule(workload));
  const resting = services.filter((service) => observedWorkload(service).tone === "idle");
  // Jobs have no state of their own between their runs.
  if (!services.length) return [offer("start"), offer("stop")];
  if (resting.length === services.length) return offer("start", "primary");
  return [resting.length > 0 && offer("start"), offer("restart"), offer("stop")];
}

/**
 * Returns the actions on a project. The one that its state calls for comes first, and those that cannot work are left out.
 * @param {Application} application @param {import("./releases.js").Release[]} releases Newest first.
 */
export function projectButtons(application, releases) {
  const { namespace, name, volumes, standbys, outage } = application;
  const remove = may({ verb: "delete", group: "apps", resource: "deployments", namespace }) && button("Delete", () => deleteProject(application), "danger");
  // The card of the outage has the way back, and Delete must not come before it.
  if (outage) return !outage.standby && !outage.backupTime && remove;
  const lastGood = releases[0]?.outcome === "failed" && releases.find(({ outcome }) => outcome === "ready" || outcome === "started");
  const mayMove = volumes.some(({ volume }) => volume) && mayReplaceData(application) && mayChooseMachine();
  return [
    lastGood && mayDeploy(application) && button(`Roll back to release ${lastGood.number}`, () => rollBack(application, lastGood, releases), "primary"),
    lifecycleButtons(application),
    backupButtons(application),
    mayMove && button("Move", () => move(`project ${name}`, volumes, (node) => projectCommand(application, { move: { node } }), workloadsWithData(application))),
    standbys.some(({ copy }) => copy) && mayReplaceData(application) && button("Fail over", () => failOver(application)),
    remove,
  ];
}

/** @param {string} namespace @param {KubeObject[]} workloads */
function restartAll(namespace, workloads) {
  ask({
    title: `Restart the workloads of namespace ${namespace}?`,
    verb: "Restart",
    isDestructive: true,
    body: () => h("p", null, `The pods of ${workloads.map(({ metadata }) => metadata.name).join(", ")} are replaced according to their update strategies.`),
    async run(signal, print) {
      for (const { kind, metadata } of workloads) await command({ restart: { kind: kind.toLowerCase(), namespace, name: metadata.name } }, signal, print);
    },
  });
}

/** @param {Application} application The objects of a namespace that belong to no project. */
export function namespaceButtons(application) {
  const { namespace, workloads } = application;
  const mayPatch = (/** @type {string} */ kind) => may({ verb: "patch", group: "apps", resource: `${kind.toLowerCase()}s`, namespace });
  const restartable = workloads.filter(({ kind, apiVersion, spec }) => apiVersion === "apps/v1" && !spec.paused && mayPatch(kind));
  return [restartable.length > 0 && button("Restart", () => restartAll(namespace, restartable)), backupButtons(application)];
}
