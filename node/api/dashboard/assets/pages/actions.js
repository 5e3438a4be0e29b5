// @ts-check
// The actions on objects. Each one is offered only to a user who may perform it, and asks first.

import { may, mayAddNode, mayOn } from "../api/access.js";
import { command, request } from "../api/client.js";
import { pathOf } from "../api/kinds.js";
import { useApplications } from "../api/projects.js";
import { count } from "../model/format.js";
import { controllerOf } from "../model/status.js";
import { ask, notify } from "../ui/dialog.js";
import { h } from "../ui/dom.js";
import { leaveTo } from "../ui/navigation.js";
import { button, checkbox } from "../ui/widgets.js";
import { volumeButtons } from "./project-actions.js";
import { listOf } from "./sections.js";
import { useVolumeOf } from "./summary/volume.js";

/** @import { Kind, KubeObject } from "../api/kinds.js" */

/** @type {Record<string, string | undefined>} The consequences of a deletion beyond the object itself. */
const DELETION_EFFECTS = {
  Namespace: "Every object in the namespace is deleted too, including its volume claims.",
  PersistentVolumeClaim: "The volume's data is deleted too, unless its reclaim policy is Retain.",
  CustomResourceDefinition: "Every object of this kind is deleted too.",
  Node: "The node is removed from the cluster, and needs a new token to join again.",
};

/** @param {KubeObject} object The `Target` of a command. */
const target = ({ kind, metadata }) => ({ kind: kind.toLowerCase(), namespace: metadata.namespace, name: metadata.name });

/** @param {KubeObject} object */
const named = ({ kind, metadata }) => `${kind} ${metadata.name}`;

/** @param {Kind} kind @param {KubeObject} workload */
function scale(kind, workload) {
  let replicas = String(workload.spec.replicas);
  let warning = "";
  ask({
    title: `Scale ${named(workload)}`,
    verb: "Scale",
    body: () => [
      h("label.field", null, "Replicas",
        h("input", { type: "number", min: "0", required: true, value: replicas, oninput: (/** @type {any} */ event) => (replicas = event.target.value) })),
      replicas === "0" && h("p", null, "All of its pods will stop."),
    ],
    async run(signal) {
      const path = `${pathOf(kind, workload.metadata)}/scale`;
      const patch = { method: "PATCH", body: { spec: { replicas: Number(replicas) } }, signal };
      if (!warning) {
        const trial = await request(`${path}?dryRun=All`, patch);
        warning = trial.headers.get("Warning")?.match(/"(.*)"/)?.[1] ?? "";
        if (warning) throw new Error(`${warning}. Press Scale again to go on.`);
      }
      await request(path, patch);
      return `Scaled ${workload.metadata.name} to ${count(Number(replicas), "replica")}`;
    },
  });
}

/** @param {KubeObject} workload */
export function restart(workload, title = named(workload)) {
  ask({
    title: `Restart ${title}?`,
    verb: "Restart",
    body: () => h("p", null, "Its containers are replaced according to its update strategy."),
    run: (signal) => command({ restart: target(workload) }, signal),
  });
}

/** @param {KubeObject} workload @param {number} revision */
export function rollBack(workload, revision) {
  ask({
    title: `Roll back ${named(workload)}?`,
    verb: "Roll back",
    body: () => h("p", null, `Its pods are replaced by those of revision ${revision}. ConfigMaps and Secrets are not rolled back.`),
    run: (signal) => command({ undo: { target: target(workload), revision } }, signal),
  });
}

/** @param {Kind} kind @param {KubeObject} object */
function remove(kind, object) {
  const { namespace, name, uid } = object.metadata;
  const owner = controllerOf(object);
  ask({
    title: `Delete ${named(object)}?`,
    verb: "Delete",
    isDestructive: true,
    body: () => h("p", null,
      namespace && `It is in namespace ${namespace}. `,
      owner ? `Its ${owner.kind} may create a replacement.` : (DELETION_EFFECTS[object.kind] ?? "The objects that it owns are deleted too."),
      " This cannot be undone."),
    async run(signal) {
      // The precondition protects a new object of the same name.
      const body = { preconditions: { uid }, propagationPolicy: "Background" };
      await request(pathOf(kind, object.metadata), { method: "DELETE", body, signal });
      leaveTo(`#/${listOf(kind.id)}`);
      return `Deleted ${name}`;
    },
  });
}

/** @param {Kind} kind @param {KubeObject} node @param {"Cordon" | "Uncordon"} verb */
function cordon(kind, node, verb) {
  ask({
    title: `${verb} ${named(node)}?`,
    verb,
    body: () => h("p", null, verb === "Cordon" ? "No new pods are scheduled on it. Its pods keep running." : "New pods can be scheduled on it again."),
    async run(signal) {
      await request(pathOf(kind, node.metadata), { method: "PATCH", body: { spec: { unschedulable: verb === "Cordon" || null } }, signal });
      return `${verb}ed ${node.metadata.name}`;
    },
  });
}

/** @param {KubeObject} node */
function drain(node) {
  const options = { node: node.metadata.name, moveVolumes: true, force: false, deleteEmptyDirData: false };
  const isOnlyThere = (/** @type {import("../api/volumes.js").Volume} */ volume) => volume.node === options.node && !volume.replicas?.length;
  const tied = () => useApplications("").applications.filter(({ volumes }) => volumes.some(isOnlyThere)).map(({ name, namespace }) => name || namespace);
  ask({
    title: `Drain ${named(node)}?`,
    verb: "Drain",
    isDestructive: true,
    body: () => [
      h("p", null, "The node is cordoned, and its pods are evicted as fast as disruption budgets allow. Pods of DaemonSets stay. Closing this dialog stops the drain."),
      checkbox("Move its volumes to other machines first (--move-volumes)", options, "moveVolumes"),
      tied().length > 0 && h("p", null, options.moveVolumes
        ? `The data of ${tied().join(", ")} moves, which stops their services for a moment.`
        : h("strong", null, `This stops ${tied().join(", ")} until you uncordon the machine, because the data is only there.`)),
      checkbox("Also evict pods that no controller will recreate (--force)", options, "force"),
      checkbox("Also evict pods with emptyDir volumes, whose data is lost (--delete-emptydir-data)", options, "deleteEmptyDirData"),
    ],
    async run(signal, print) {
      await command({ drain: options }, signal, print);
    },
  });
}

function addNode() {
  let line = "";
  const copy = () => navigator.clipboard.writeText(line).then(() => notify("Copied"), (error) => notify(`Failed to copy: ${error.message}`));
  ask({
    title: "Add a machine",
    verb: "Create a join token",
    body: () => line
      ? [h("p", null, "Run this command on the new machine. It is shown only once."), h("pre.output.join", null, line), h("div", null, button("Copy", copy))]
      : h("p", null, "The new machine needs Quorate, with crun, runc or a Docker Engine. A join token admits one machine, and expires after one hour."),
    async run(signal) {
      const token = (await command({ joinToken: {} }, signal)).trim();
      // A shell would expand the brackets of an IPv6 address.
      line = `sudo quorate join --service ${/^[\w.@:,-]+$/.test(token) ? token : `'${token.replaceAll("'", "'\\''")}'`}`;
    },
  });
}

/** @param {string} [style] */
export const addNodeButton = (style) => mayAddNode() && button("Add a machine", addNode, style);

/** @param {Kind} kind @param {KubeObject} node */
function nodeButtons(kind, node) {
  const verb = node.spec?.unschedulable ? "Uncordon" : "Cordon";
  const mayCordon = mayOn("patch", kind, node);
  const mayEvict = may({ verb: "create", group: "", resource: "pods", subresource: "eviction" });
  return mayCordon && [button(verb, () => cordon(kind, node, verb)), mayEvict && button("Drain", () => drain(node))];
}

/** @param {Kind} kind @param {KubeObject} object */
export function actionButtons(kind, object) {
  const is = (/** @type {string[]} */ ...ids) => ids.includes(kind.id);
  return [
    is("deployments", "statefulsets") && mayOn("patch", kind, object, "scale") && button("Scale", () => scale(kind, object)),
    is("deployments", "statefulsets", "daemonsets") && mayOn("patch", kind, object) && button("Restart", () => restart(object)),
    is("nodes") && nodeButtons(kind, object),
    is("persistentvolumeclaims", "persistentvolumes") && volumeButtons(useVolumeOf(object)),
    mayOn("delete", kind, object) && button("Delete", () => remove(kind, object), "danger"),
  ];
}
