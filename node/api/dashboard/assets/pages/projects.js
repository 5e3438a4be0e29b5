// @ts-check
// The list of Compose projects, and of the namespaces that have other workloads or claims.

import { useProjectObjects } from "../api/projects.js";
import { useVolumes } from "../api/volumes.js";
import { projectOf } from "../model/project.js";
import { h } from "../ui/dom.js";
import { projectLink, selectedNamespace } from "../ui/router.js";
import { table } from "../ui/table.js";
import { badge, empty, pageHeader, pending } from "../ui/widgets.js";
import { addressesOf } from "./addresses.js";
import { observedWorkload } from "./observed.js";
import { agoOrNever } from "./volumes.js";

/** @import { KubeObject } from "../api/kinds.js" */

/** @type {import("../model/status.js").Tone[]} The most urgent comes first. */
const URGENCY = ["bad", "busy", "stale", "ok", "idle"];

/** @param {KubeObject[]} workloads @returns {import("../model/status.js").Status} */
function worstStatus(workloads) {
  const [worst] = workloads.map(observedWorkload).sort((a, b) => URGENCY.indexOf(a.tone) - URGENCY.indexOf(b.tone));
  return worst && worst.tone !== "idle" ? worst : { tone: "idle", label: "Not running" };
}

/** @param {string} scope A namespace, or an empty string for all. */
export function projectsTable(scope) {
  const { informers, workloads, claims } = useProjectObjects(scope);
  const findVolume = useVolumes(scope);
  const groups = Map.groupBy([...workloads, ...claims], (object) => `${object.metadata.namespace} ${projectOf(object)}`);
  const rows = [...groups.keys()].sort().map((key) => {
    const objects = groups.get(key) ?? [];
    const isClaim = (/** @type {KubeObject} */ { kind }) => kind === "PersistentVolumeClaim";
    const services = objects.filter((object) => !isClaim(object));
    const volumes = objects.filter(isClaim).flatMap(({ metadata }) => findVolume(metadata) ?? []).filter(({ volume }) => volume);
    return { namespace: objects[0].metadata.namespace, name: projectOf(objects[0]), services, volumes, status: worstStatus(services) };
  });
  // A project is only as safe as its oldest backup.
  const oldestBackup = (/** @type {typeof rows[0]} */ { volumes }) => Math.min(...volumes.map(({ lastBackup }) => lastBackup ?? 0));
  return informers.map(pending).find(Boolean) || table("projects", [
    { title: "Name", style: "name", value: (row) => row.name || row.namespace, cell: (row) => h("a", { href: projectLink(row) }, row.name || row.namespace) },
    { title: "Type", style: "minor muted", isFolded: true, value: (row) => (row.name ? "Compose project" : "Namespace") },
    { title: "Namespace", style: "minor muted", value: (row) => row.namespace },
    { title: "Status", value: (row) => row.status.label, cell: (row) => badge(row.status) },
    { title: "Address", style: "minor", cell: (row) => row.services.map((service) => addressesOf(service, [])) },
    { title: "Services", style: "minor number", value: (row) => row.services.length },
    { title: "Last backup", style: "minor number muted", cell: (row) => (row.volumes.length ? agoOrNever(oldestBackup(row) || null) : "–") },
  ], rows, { whenEmpty: empty("No projects", "Projects appear here after `quorate compose up`, and so do namespaces with workloads.") });
}

export const projectsPage = () => [pageHeader("Projects"), h("section.card", null, projectsTable(selectedNamespace()))];
