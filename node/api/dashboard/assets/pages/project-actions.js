// @ts-check
// The actions on projects and on volumes. The node runs them as `quorate compose` and `quorate volume`.

import { may } from "../api/access.js";
import { command } from "../api/client.js";
import { useObjects } from "../api/informer.js";
import { KINDS } from "../api/kinds.js";
import { useBackups, useStandbys } from "../api/volumes.js";
import { nodeStatus } from "../model/status.js";
import { ask } from "../ui/dialog.js";
import { h } from "../ui/dom.js";
import { button, checkbox, dropdown, failure } from "../ui/widgets.js";

/** @import { KubeObject } from "../api/kinds.js" */
/** @import { Standby, Volume } from "../api/volumes.js" */
/** @import { Project } from "../model/project.js" */
/** @import { Action } from "../ui/dialog.js" */
/**
 * @typedef {object} Data The subject of the data actions, with a `Command` for each one that it has.
 * @property {string} title
 * @property {string} namespace
 * @property {Volume[]} volumes
 * @property {object} backup
 * @property {(snapshot?: string, node?: string) => object} [restore]
 * @property {(node: string) => object} [move]
 * @property {boolean} [restoresElsewhere] Whether `restore` takes a node.
 */

/** The verb and the effect of each `ProjectAction` that starts or stops services. */
const LIFECYCLE = {
  restart: ["Restart", "All of its services stop and start again, and are unavailable meanwhile."],
  stop: ["Stop", "All of its services stop until you start them again, also across reboots. Their data is kept."],
  start: ["Start", "Its stopped services start, and those that have finished run again."],
};

/** @param {Omit<Action, "run">} action @param {() => object} request Returns the `Command`, once the user has confirmed. */
function confirm(action, request) {
  const run = async (/** @type {AbortSignal} */ signal, /** @type {(text: string) => void} */ print) => {
    await command(request(), signal, print);
  };
  ask({ ...action, outlivesDialog: true, run });
}

/** @param {string} label @param {string[][]} options @param {any} state @param {string} field */
const choice = (label, options, state, field) => h("label.field", { key: label }, label, dropdown(label, options, state[field], (value) => (state[field] = value)));

/** @returns {string[][]} The nodes that accept pods. */
function nodeOptions() {
  const isWitness = (/** @type {KubeObject} */ node) => node.metadata.labels?.["quorate.dev/role"] === "witness";
  const nodes = useObjects(KINDS.nodes).items.filter((node) => nodeStatus(node).tone === "ok" && !isWitness(node));
  return nodes.map(({ metadata }) => [metadata.name]);
}

const mayChooseNode = () => may({ verb: "update", group: "", resource: "persistentvolumes" });

/** @param {Data} data */
function backUp({ title, backup }) {
  const body = () => h("p", null, "The data is copied to the cluster's backup target. Its pods may be frozen for a moment.");
  confirm({ title: `Back up ${title}?`, verb: "Back up", body }, () => backup);
}

/** @param {Data} data @param {NonNullable<Data["restore"]>} request */
function restore({ title, namespace, volumes, restoresElsewhere }, request) {
  const chosen = { snapshot: "", node: "" };
  const body = () => {
    const { value = [], error } = useBackups(namespace);
    const own = value.filter((backup) => backup.volumes.some(({ claim }) => volumes.some((volume) => volume.claim === claim)));
    const options = own.toReversed().map(({ id, time, isForeign }) =>
      [id, `${new Date(1000 * time).toLocaleString()} (${id.slice(0, 8)})${isForeign ? ", of another cluster" : ""}`]);
    return [
      h("p", null, "Its pods stop, and its data is replaced with the backup. Everything that was written since then is missing afterwards.",
        restoresElsewhere && " The project's files on its node are replaced too, and its services return to the release that wrote the backup."),
      choice("Backup", [["", "The latest"], ...options], chosen, "snapshot"),
      restoresElsewhere && mayChooseNode() && choice("Node", [["", "Automatic"], ...nodeOptions()], chosen, "node"),
      error && failure(error),
    ];
  };
  confirm({ title: `Restore ${title}?`, verb: "Restore", isDestructive: true, body }, () => request(chosen.snapshot || undefined, chosen.node || undefined));
}

/** @param {Data} data @param {NonNullable<Data["move"]>} request */
function move({ title, volumes }, request) {
  const chosen = { node: "" };
  const isElsewhere = (/** @type {string[]} */ [name]) => volumes.some(({ node }) => node !== name);
  const body = () => [
    h("p", null,
      "The data is copied while its pods run. They then stop for the last changes, and start on the new node. Volumes that share a pod move together.",
      volumes.some(({ hostPath }) => hostPath) && " Bind mounts get the same paths there, and the original directories stay in place."),
    choice("Node", [["", "Choose a node"], ...nodeOptions().filter(isElsewhere)], chosen, "node"),
  ];
  confirm({ title: `Move ${title}?`, verb: "Move", isDestructive: true, isIncomplete: () => !chosen.node, body }, () => request(chosen.node));
}

/** @param {Data} data @param {string} [style] */
function dataButtons(data, style) {
  const { namespace, volumes, restore: restoreRequest, move: moveRequest } = data;
  if (!volumes.length || !may({ verb: "update", group: "", resource: "persistentvolumeclaims", namespace })) return null;
  const mayStopPods = may({ verb: "delete", group: "", resource: "pods", namespace });
  const hasData = volumes.some(({ volume }) => volume);
  return [
    hasData && button("Back up", () => backUp(data), style),
    restoreRequest && mayStopPods && button("Restore", () => restore(data, restoreRequest), style),
    moveRequest && hasData && mayStopPods && mayChooseNode() && button("Move", () => move(data, moveRequest), style),
  ];
}

/** @param {Volume | undefined} volume @param {string} [style] */
export function volumeButtons(volume, style) {
  if (!volume) return null;
  const { namespace, claim } = volume;
  const request = (/** @type {object} */ action) => ({ volume: { namespace, action } });
  return dataButtons({
    title: `volume ${claim}`, namespace, volumes: [volume],
    backup: request({ backup: { claims: [claim] } }),
    restore: (snapshot) => request({ restore: { claim, snapshot } }),
    move: (node) => request({ move: { claim, node } }),
  }, style);
}

/** @param {string} title @param {Volume[]} volumes @param {(action: object) => object} request */
function deleteProject(title, volumes, request) {
  const chosen = { volumes: false };
  const body = () => [
    h("p", null, "Its services stop and are deleted, with the files that they have outside their volumes."),
    volumes.length > 0 && checkbox("Also delete its volumes", chosen, "volumes"),
    volumes.length > 0 && h("p", null, chosen.volumes
      ? "The data in its named and anonymous volumes is deleted for good. That of bind mounts stays, and so do its backups."
      : "Its data and its releases stay, so a later deployment continues with them."),
  ];
  confirm({ title: `Delete ${title}?`, verb: "Delete", isDestructive: true, body }, () => request({ delete: chosen }));
}

/** @param {string} title @param {Standby[]} standbys @param {(action: object) => object} request */
function failOver(title, standbys, request) {
  const lost = standbys.filter(({ isPrimaryReady }) => !isPrimaryReady);
  const body = () => lost.length === 0
    ? h("p", null, "Its pods stop, send their last changes, and start on the standby. Nothing is lost.")
    : lost.map(({ primary, node, copy }) => h("p", null,
      `Node ${primary} is not Ready or lacks the data. The standby on ${node} has every write up to ${new Date(1000 * (copy?.time ?? 0)).toLocaleString()}. `,
      `Later writes are lost to the project, and stay on ${primary}.`));
  confirm({ title: `Fail ${title} over?`, verb: "Fail over", isDestructive: true, body }, () => request({ failover: { acceptsLoss: lost.length > 0 } }));
}

/** @param {Project} project @param {KubeObject[]} workloads @param {Volume[]} volumes */
export function projectButtons({ namespace, name }, workloads, volumes) {
  const title = `project ${name}`;
  const request = (/** @type {object | string} */ action) => ({ project: { namespace, name, action } });
  const lifecycle = Object.entries(LIFECYCLE).map(([action, [verb, effect]]) =>
    button(verb, () => confirm({ title: `${verb} ${title}?`, verb, isDestructive: action !== "start", body: () => h("p", null, effect) }, () => request(action))));
  const standbys = useStandbys({ namespace, name }).filter(({ copy }) => copy);
  return [
    workloads.length > 0 && may({ verb: "patch", group: "apps", resource: "deployments", namespace }) && lifecycle,
    standbys.length > 0 && may({ verb: "delete", group: "", resource: "pods", namespace }) && button("Fail over", () => failOver(title, standbys, request)),
    dataButtons({
      title, namespace, volumes, restoresElsewhere: true,
      backup: request("backup"),
      restore: (snapshot, node) => request({ restore: { snapshot, node } }),
      move: (node) => request({ move: { node } }),
    }),
    may({ verb: "delete", group: "apps", resource: "deployments", namespace }) && button("Delete", () => deleteProject(title, volumes, request), "danger"),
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

/**
 * Returns the actions on objects of no project. Their volumes need not share a node or a backup, so each one is
 * restored and moved by itself.
 * @param {string} namespace @param {KubeObject[]} workloads @param {Volume[]} volumes
 */
export function namespaceButtons(namespace, workloads, volumes) {
  const mayPatch = (/** @type {string} */ kind) => may({ verb: "patch", group: "apps", resource: `${kind.toLowerCase()}s`, namespace });
  const restartable = workloads.filter(({ kind, apiVersion, spec }) => apiVersion === "apps/v1" && !spec.paused && mayPatch(kind));
  const claims = volumes.filter(({ volume }) => volume).map(({ claim }) => claim);
  return [
    restartable.length > 0 && button("Restart", () => restartAll(namespace, restartable)),
    dataButtons({ title: `the volumes of namespace ${namespace}`, namespace, volumes, backup: { volume: { namespace, action: { backup: { claims } } } } }),
  ];
}
