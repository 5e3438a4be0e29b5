// @ts-check
// The tables of a project's services and jobs.

import { kindOf } from "../api/kinds.js";
import { useContainers } from "../api/projects.js";
import { useUsage } from "../api/usage.js";
import { bytes, cpuPercent, duration } from "../model/format.js";
import { dockerStatus, lastRunStatus, serviceNames } from "../model/project.js";
import { jobSchedule, workloadOf } from "../model/status.js";
import { h } from "../ui/dom.js";
import { linkTo, serviceLink } from "../ui/router.js";
import { table } from "../ui/table.js";
import { ago, badge, card, empty } from "../ui/widgets.js";
import { addressesOf } from "./addresses.js";
import { isReachable, isStale, observedPod, observedWorkload } from "./observed.js";
import { MAX_PODS } from "./summary/usage.js";

/** @import { Kind, KubeObject } from "../api/kinds.js" */
/** @import { Container, Project } from "../model/project.js" */
/** @import { Column } from "../ui/table.js" */

/** @param {Project} project @returns {Container[]} None without a quorum, which `compose ps` needs. */
export const observedContainers = (project) => (project.name && !isStale() && useContainers(project)) || [];

/** @param {Project} project @param {KubeObject} workload A workload of no project has only the page of its kind. */
const workloadLink = (project, workload, tab = "") =>
  project.name ? serviceLink(project, workload.metadata.name, tab) : linkTo(/** @type {Kind} */ (kindOf(workload)), workload.metadata, tab);

/** @param {string} title @param {Project} project @returns {Column} */
const nameColumn = (title, project) => ({
  title, style: "name", value: ({ metadata }) => metadata.name,
  cell: (workload) => h("a", { href: workloadLink(project, workload) }, (project.name && serviceNames(workload).join(", ")) || workload.metadata.name),
});

/** @param {Project} project @returns {Column} */
const logsColumn = (project) => ({ title: "Output", style: "number", cell: (workload) => h("a", { href: workloadLink(project, workload, "logs") }, "Logs") });

/**
 * Returns a badge for each state that a workload's containers are in.
 * @param {KubeObject} workload @param {KubeObject[]} pods @param {Container[]} containers Those of the project.
 */
export function health(workload, pods, containers) {
  const own = containers.filter(({ Service }) => serviceNames(workload).includes(Service));
  // Docker has no word for a pod that cannot start, or whose node is lost.
  const isCreated = own.some(({ State }) => State === "created");
  const ofPods = pods.map((pod) => observedPod(pod));
  const hasObstacle = ofPods.some(({ tone, label }) => label === "Unreachable" || (isCreated && tone === "bad"));
  const statuses = hasObstacle ? ofPods : own.map(dockerStatus);
  if (!statuses.length) return badge(observedWorkload(workload));
  const states = Map.groupBy(statuses, ({ label }) => label);
  return [...states].map(([label, same]) => h("div", null, badge({ ...same[0], label: statuses.length > 1 ? `${label} ×${same.length}` : label })));
}

/** @param {Project} project @param {KubeObject[]} workloads @param {KubeObject[]} pods @param {boolean} mayReadLogs */
export function servicesCard(project, workloads, pods, mayReadLogs) {
  const containers = workloads.length > 0 ? observedContainers(project) : [];
  const byWorkload = Map.groupBy(pods, (pod) => `${workloadOf(pod).kind}/${workloadOf(pod).name}`);
  const podsOf = (/** @type {KubeObject} */ { kind, metadata }) => byWorkload.get(`${kind}/${metadata.name}`) ?? [];
  const placed = (/** @type {KubeObject} */ workload) => podsOf(workload).filter(isPlaced);
  const isMeasured = pods.filter(isPlaced).length <= MAX_PODS;
  /** @param {"cpu" | "memory"} field @param {(value: number) => string} format */
  const usage = (field, format) => (/** @type {KubeObject} */ workload) => {
    const latest = (isMeasured && useUsage(placed(workload).filter(isReachable)).value?.flatMap(({ points }) => points.slice(-1))) || [];
    return latest.length ? format(latest.reduce((total, point) => total + (point[field] ?? 0), 0)) : "–";
  };
  /** @type {Column[]} */
  const columns = [
    nameColumn("Service", project),
    { title: "Health", cell: (workload) => health(workload, podsOf(workload), containers) },
    { title: "Addresses", style: "minor fluid", isFolded: true, cell: (workload) => addressesOf(workload, placed(workload)) },
    { title: "Machine", style: "minor fluid", cell: (workload) => [...new Set(placed(workload).map(({ spec }) => spec.nodeName))].sort().join(", ") },
    { title: "CPU", style: "minor number", cell: usage("cpu", cpuPercent) },
    { title: "Memory", style: "minor number", cell: usage("memory", bytes) },
  ];
  if (mayReadLogs) columns.push(logsColumn(project));
  return card("Services", table("services", columns, workloads, { whenEmpty: empty("No services"), pageSize: 20 }));
}

/** @param {KubeObject} pod Whether it has a node and has not finished. */
export const isPlaced = ({ spec, status }) => Boolean(spec.nodeName) && !["Succeeded", "Failed"].includes(status?.phase);

/** @param {Project} project @param {KubeObject} job Returns its last and its next run, as far as they are known. */
export function runsOf(project, job) {
  const runs = observedContainers(project).find(({ Service, State }) => State === "scheduled" && serviceNames(job).includes(Service));
  if (!runs) return { last: "–", next: "–" };
  const { LastRun, NextRun } = runs;
  const wait = NextRun && duration((Date.parse(NextRun) - Date.now()) / 1000);
  return {
    last: [badge(lastRunStatus(runs)), " ", LastRun && h("span.muted.whole", null, ago(LastRun, " ago"))],
    next: NextRun ? h("time", { datetime: NextRun, title: new Date(NextRun).toLocaleString() }, `in ${wait}`) : "Once the project starts",
  };
}

/** @param {Project} project @param {KubeObject[]} jobs @param {boolean} mayReadLogs */
export function jobsCard(project, jobs, mayReadLogs) {
  /** @type {Column[]} */
  const columns = [
    nameColumn("Job", project),
    { title: "Schedule", style: "minor", cell: (job) => h("code", null, jobSchedule(job)) },
    { title: "Last run", style: "fluid", cell: (job) => runsOf(project, job).last },
    { title: "Next run", style: "minor", isFolded: true, cell: (job) => runsOf(project, job).next },
  ];
  if (mayReadLogs) columns.push(logsColumn(project));
  return jobs.length > 0 && card("Jobs", table("jobs", columns, jobs));
}
