// @ts-check
// The page of a Compose project, or of a namespace's other objects: services, addresses, data, releases and logs.

import { may } from "../api/access.js";
import { useObjects } from "../api/informer.js";
import { KINDS, kindOf } from "../api/kinds.js";
import { useContainers, useProjectObjects } from "../api/projects.js";
import { useUsage } from "../api/usage.js";
import { useVolumes } from "../api/volumes.js";
import { bytes, cpuPercent } from "../model/format.js";
import { dockerStatus, projectOf } from "../model/project.js";
import { workloadOf } from "../model/status.js";
import { h } from "../ui/dom.js";
import { linkTo, projectLink } from "../ui/router.js";
import { table } from "../ui/table.js";
import { badge, card, empty, objectLink, pageHeader, pending, tabs } from "../ui/widgets.js";
import { addressesOf } from "./addresses.js";
import { logsTab } from "./logs.js";
import { isStale, observedPod, observedWorkload } from "./observed.js";
import { namespaceButtons, projectButtons, volumeButtons } from "./project-actions.js";
import { editTab, mayDeploy, releasesCard, sourceWarningsCard, useReleases } from "./releases.js";
import { MAX_PODS, PROJECT_CHARTS, usageCard } from "./summary/usage.js";
import { operationsCard, standbyCard, unprotectedCard, volumeColumns } from "./volumes.js";

/** @import { Kind, KubeObject } from "../api/kinds.js" */
/** @import { Container, Project } from "../model/project.js" */
/** @import { Column } from "../ui/table.js" */

/** @param {KubeObject} workload @returns {string[]} Compose services that share a network share a workload. */
const containerNames = ({ spec }) => spec.template?.spec.containers.map((/** @type {any} */ { name }) => name) ?? [];

/**
 * Returns a badge for each state that a workload's containers are in.
 * @param {KubeObject} workload @param {KubeObject[]} pods @param {Container[]} containers Those of the project.
 */
function health(workload, pods, containers) {
  const own = containers.filter(({ Service }) => containerNames(workload).includes(Service));
  // Docker has no word for a pod that cannot start, or whose node is lost.
  const isCreated = own.some(({ State }) => State === "created");
  const obstacle = pods.map((pod) => observedPod(pod)).find(({ tone, label }) => label === "Unreachable" || (isCreated && tone === "bad"));
  if (obstacle || !own.length) return badge(obstacle ?? observedWorkload(workload));
  const states = Map.groupBy(own.map(dockerStatus), ({ label }) => label);
  return [...states].map(([label, same]) => h("div", null, badge({ ...same[0], label: own.length > 1 ? `${label} ×${same.length}` : label })));
}

/** @param {Project} project @param {KubeObject[]} workloads @param {KubeObject[]} pods @param {boolean} mayReadLogs */
function servicesCard(project, workloads, pods, mayReadLogs) {
  const containers = (project.name && workloads.length > 0 && !isStale() && useContainers(project)) || [];
  const byWorkload = Map.groupBy(pods, (pod) => `${workloadOf(pod).kind}/${workloadOf(pod).name}`);
  const podsOf = (/** @type {KubeObject} */ { kind, metadata }) => byWorkload.get(`${kind}/${metadata.name}`) ?? [];
  const placed = (/** @type {KubeObject} */ workload) => podsOf(workload).filter(isPlaced);
  const isMeasured = pods.filter(isPlaced).length <= MAX_PODS;
  /** @param {"cpu" | "memory"} field @param {(value: number) => string} format */
  const usage = (field, format) => (/** @type {KubeObject} */ workload) => {
    const latest = (isMeasured && useUsage(placed(workload)).value?.flatMap(({ points }) => points.slice(-1))) || [];
    return latest.length ? format(latest.reduce((total, point) => total + (point[field] ?? 0), 0)) : "–";
  };
  const logs = (/** @type {KubeObject} */ workload) => h("a", { href: linkTo(/** @type {Kind} */ (kindOf(workload)), workload.metadata, "logs") }, "Logs");
  /** @type {Column[]} */
  const columns = [
    {
      title: "Service", style: "name", value: ({ metadata }) => metadata.name,
      cell: (workload) => objectLink({ kind: workload.kind, ...workload.metadata }, (project.name && containerNames(workload).join(", ")) || workload.metadata.name),
    },
    { title: "Health", cell: (workload) => health(workload, podsOf(workload), containers) },
    { title: "Addresses", style: "minor fluid", isFolded: true, cell: (workload) => addressesOf(workload, placed(workload)) },
    { title: "Node", style: "minor fluid", cell: (workload) => [...new Set(placed(workload).map(({ spec }) => spec.nodeName))].sort().join(", ") },
    { title: "CPU", style: "minor number", cell: usage("cpu", cpuPercent) },
    { title: "Memory", style: "minor number", cell: usage("memory", bytes) },
  ];
  if (mayReadLogs) columns.push({ title: "Output", style: "number", cell: logs });
  return card("Services", table("services", columns, workloads, { whenEmpty: empty("No services"), pageSize: 20 }));
}

/** @param {KubeObject} pod Whether it has a node and has not finished. */
const isPlaced = ({ spec, status }) => Boolean(spec.nodeName) && !["Succeeded", "Failed"].includes(status?.phase);

/** @param {Project} project @param {KubeObject[]} claims */
function dataCard({ namespace, name }, claims) {
  const findVolume = useVolumes(namespace);
  /** @type {Column[]} */
  const columns = [
    {
      title: "Volume", style: "name", value: ({ metadata }) => metadata.name,
      cell: ({ kind, metadata }) => [objectLink({ kind, ...metadata }), h("div.path", null, findVolume(metadata)?.hostPath)],
    },
    { title: "Size", style: "number", cell: ({ metadata, spec, status }) => (findVolume(metadata)?.hostPath ? "–" : (status?.capacity ?? spec.resources?.requests)?.storage) },
    ...volumeColumns(namespace),
  ];
  if (!name) columns.push({ title: "Actions", style: "minor", cell: ({ metadata }) => h("div.tools", null, volumeButtons(findVolume(metadata), "small")) });
  return claims.length > 0 && card("Data", table("data", columns, claims));
}

/** @param {{namespace: string, name: string, tab: string}} route Without a namespace, its name is that of one. */
export function projectPage(route) {
  const project = route.namespace ? { namespace: route.namespace, name: route.name } : { namespace: route.name, name: "" };
  const { namespace, name } = project;
  const isOwn = (/** @type {KubeObject} */ object) => projectOf(object) === name;
  const objects = useProjectObjects(namespace);
  const [workloads, claims] = [objects.workloads.filter(isOwn), objects.claims.filter(isOwn)];
  const podInformer = useObjects(KINDS.pods, { namespace });
  const pods = podInformer.items.filter(isOwn);
  const crumbs = [h("a", { href: "#/projects" }, "Projects"), h("span", null, objectLink({ kind: "Namespace", name: namespace }))];
  const state = objects.informers.map(pending).find(Boolean);
  if (state || workloads.length + claims.length === 0) {
    return [pageHeader(route.name, null, crumbs), h("section.card", null, state || empty(`${route.name} has no services and no data`))];
  }

  const findVolume = useVolumes(namespace);
  const volumes = claims.flatMap(({ metadata }) => findVolume(metadata) ?? []);
  const mayReadLogs = may({ verb: "get", group: "", resource: "pods", subresource: "log", namespace });
  const subject = { metadata: { uid: projectLink(project), name: route.name } };
  const releases = name ? useReleases(project) : [];
  const mayEdit = releases.length > 0 && mayDeploy(project);
  const [showsLogs, showsEditor] = [route.tab === "logs", route.tab === "edit" && mayEdit];
  /** @type {[string, string, boolean][]} */
  const links = [["Summary", projectLink(project), !showsLogs && !showsEditor]];
  if (mayReadLogs || showsLogs) links.push(["Logs", `${projectLink(project)}/logs`, showsLogs]);
  if (mayEdit) links.push(["Edit", `${projectLink(project)}/edit`, showsEditor]);
  // The list names a workload or a claim as `KIND/NAME`.
  const foreign = new Set([...objects.workloads, ...objects.claims].filter((object) => !isOwn(object)).map(({ metadata }) => metadata.name));
  for (const { metadata } of [...workloads, ...claims]) foreign.delete(metadata.name);
  return [
    pageHeader(route.name, name ? projectButtons(project, workloads, volumes) : namespaceButtons(namespace, workloads, volumes), crumbs),
    links.length > 1 && tabs(links),
    showsEditor ? editTab(project) : showsLogs ? pending(podInformer) || logsTab(subject, pods) : [
      servicesCard(project, workloads, pods, mayReadLogs),
      name && sourceWarningsCard(project),
      dataCard(project, claims),
      standbyCard(project, volumes),
      releasesCard(project, releases),
      operationsCard(volumes),
      unprotectedCard(namespace, ({ object }) => !foreign.has(object.split("/")[1])),
      usageCard(subject, pods.filter(isPlaced), PROJECT_CHARTS),
    ],
  ];
}
