// @ts-check
// The page of a Compose project, or of a namespace's other objects: services, jobs, traffic, data, releases and logs.

import { may } from "../api/access.js";
import { useObjects } from "../api/informer.js";
import { KINDS } from "../api/kinds.js";
import { useApplications } from "../api/projects.js";
import { useVolumes } from "../api/volumes.js";
import { HOME_CLAIM, PIN_CLAIM, hasChosenSize, projectOf, volumeName } from "../model/project.js";
import { jobSchedule } from "../model/status.js";
import { h } from "../ui/dom.js";
import { projectLink } from "../ui/router.js";
import { table } from "../ui/table.js";
import { badge, card, empty, objectLink, pageHeader, pending, tabs } from "../ui/widgets.js";
import { applicationStatus } from "./applications.js";
import { logsTab } from "./logs.js";
import { projectProblemsCard } from "./problems.js";
import { namespaceButtons, projectButtons, volumeButtons } from "./project-actions.js";
import { outageCard } from "./recovery.js";
import { editTab, mayDeploy, releasesCard, sourceWarningsCard, useReleases } from "./releases.js";
import { isPlaced, jobsCard, servicesCard } from "./services.js";
import { PROJECT_CHARTS, usageCard } from "./summary/usage.js";
import { trafficCard } from "./traffic.js";
import { operationsCard, standbyCard, unprotectedCard, volumeColumns } from "./volumes.js";

/** @import { KubeObject } from "../api/kinds.js" */
/** @import { Application } from "../api/projects.js" */
/** @import { Column } from "../ui/table.js" */

/** @param {Application} application */
function dataCard({ namespace, name, claims }) {
  const findVolume = useVolumes(namespace);
  const rows = claims.filter(({ metadata }) => ![HOME_CLAIM, PIN_CLAIM].includes(metadata.name) || findVolume(metadata)?.hostPath);
  const sizeOf = (/** @type {KubeObject} */ claim) =>
    hasChosenSize(claim, findVolume(claim.metadata)) && (claim.status?.capacity ?? claim.spec.resources?.requests)?.storage;
  /** @type {Column[]} */
  const columns = [
    {
      title: "Volume", style: "name", value: ({ metadata }) => metadata.name,
      cell: ({ kind, metadata }) => [objectLink({ kind, ...metadata }, volumeName(metadata.name)), h("div.path", null, findVolume(metadata)?.hostPath)],
    },
    ...volumeColumns(namespace),
  ];
  if (rows.some(sizeOf)) columns.splice(1, 0, { title: "Size", style: "minor number", cell: (claim) => sizeOf(claim) || "–" });
  if (!name) columns.push({ title: "Actions", style: "minor", cell: ({ metadata }) => h("div.tools", null, volumeButtons(findVolume(metadata), "small")) });
  return rows.length > 0 && card("Data", table("data", columns, rows));
}

/** @param {Application} application @param {Application[]} neighbors The others of its namespace. */
function ownUnprotectedCard(application, neighbors) {
  const namesOf = (/** @type {Application} */ { workloads, claims }) => [...workloads, ...claims].map(({ metadata }) => metadata.name);
  const foreign = new Set(neighbors.flatMap(namesOf));
  for (const name of namesOf(application)) foreign.delete(name);
  // The list names a workload or a claim as `KIND/NAME`.
  return unprotectedCard(application.namespace, ({ object }) => !foreign.has(object.split("/")[1]));
}

/** @param {{namespace: string, name: string, tab: string}} route Without a namespace, its name is that of one. */
export function projectPage(route) {
  const { namespace, name } = route.namespace ? route : { namespace: route.name, name: "" };
  const { informers, applications } = useApplications(namespace);
  const project = applications.find((application) => application.name === name);
  const podInformer = useObjects(KINDS.pods, { namespace });
  const pods = podInformer.items.filter((pod) => projectOf(pod) === name);
  const crumbs = [h("a", { href: "#/" }, "Applications"), name !== namespace && h("span", null, objectLink({ kind: "Namespace", name: namespace }))];
  const state = informers.map(pending).find(Boolean);
  if (state || !project) {
    return [pageHeader(route.name, null, crumbs), h("section.card", null, state || empty(`${route.name} has no services and no data`))];
  }

  const mayReadLogs = may({ verb: "get", group: "", resource: "pods", subresource: "log", namespace });
  const subject = { metadata: { uid: projectLink(project), name: route.name } };
  const releases = name ? useReleases(project) : [];
  const mayEdit = releases.length > 0 && mayDeploy(project);
  const [showsLogs, showsEditor] = [route.tab === "logs", route.tab === "edit" && mayEdit];
  /** @type {[string, string, boolean][]} */
  const links = [["Summary", projectLink(project), !showsLogs && !showsEditor]];
  if (mayReadLogs || showsLogs) links.push(["Logs", `${projectLink(project)}/logs`, showsLogs]);
  if (mayEdit) links.push(["Edit", `${projectLink(project)}/edit`, showsEditor]);
  const jobs = project.workloads.filter(jobSchedule);
  const services = project.workloads.filter((workload) => !jobSchedule(workload));
  return [
    pageHeader([route.name, badge(applicationStatus(project))], name ? projectButtons(project, releases) : namespaceButtons(project), crumbs),
    outageCard(project),
    links.length > 1 && tabs(links),
    showsEditor ? editTab(project) : showsLogs ? pending(podInformer) || logsTab(subject, pods) : [
      projectProblemsCard(project),
      (services.length > 0 || jobs.length === 0) && servicesCard(project, services, pods, mayReadLogs),
      jobsCard(project, jobs, mayReadLogs),
      trafficCard(project, releases),
      name && sourceWarningsCard(project),
      dataCard(project),
      standbyCard(project),
      releasesCard(project, releases),
      operationsCard(project.volumes),
      ownUnprotectedCard(project, applications.filter((application) => application !== project)),
      usageCard(subject, pods.filter(isPlaced), PROJECT_CHARTS),
    ],
  ];
}
