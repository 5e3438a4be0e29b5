// @ts-check
// The page of one service or job, within its Compose project.

import { mayOn } from "../api/access.js";
import { useObjects } from "../api/informer.js";
import { KINDS, kindOf } from "../api/kinds.js";
import { useApplications } from "../api/projects.js";
import { projectOf, serviceNames } from "../model/project.js";
import { jobSchedule, restarts, workloadOf } from "../model/status.js";
import { h } from "../ui/dom.js";
import { projectLink, serviceLink } from "../ui/router.js";
import { table } from "../ui/table.js";
import { ago, badge, button, card, empty, facts, imageName, objectLink, pageHeader, pending, tabs } from "../ui/widgets.js";
import { restart } from "./actions.js";
import { addressesOf } from "./addresses.js";
import { explanation } from "./explanation.js";
import { logsTab } from "./logs.js";
import { observedPod, observedWorkload } from "./observed.js";
import { outageCard } from "./recovery.js";
import { health, isPlaced, observedContainers, runsOf } from "./services.js";
import { PROJECT_CHARTS, usageCard } from "./summary/usage.js";
import { terminalTab } from "./terminal.js";

/** @import { Kind, KubeObject } from "../api/kinds.js" */
/** @import { Application } from "../api/projects.js" */

/** @type {import("../ui/table.js").Column[]} */
const CONTAINER_COLUMNS = [
  { title: "State", cell: (pod) => badge(observedPod(pod)) },
  { title: "Machine", cell: ({ spec }) => objectLink({ kind: "Node", name: spec.nodeName }) },
  { title: "Restarts", style: "number", cell: restarts },
  { title: "Created", style: "number muted", cell: ({ metadata }) => ago(metadata.creationTimestamp, " ago") },
];

/** @param {Application} project @param {KubeObject} workload @param {KubeObject[]} pods */
function summary(project, workload, pods) {
  const { kind, metadata, spec } = workload;
  const status = observedWorkload(workload);
  const schedule = jobSchedule(workload);
  const runs = schedule ? runsOf(project, workload) : undefined;
  const newestFirst = pods.toSorted((a, b) => b.metadata.creationTimestamp.localeCompare(a.metadata.creationTimestamp));
  return h("div.summary", null,
    h("div.primary", null,
      status.tone === "bad" && !project.outage && card("Why", explanation({ kind, ...metadata }, status.label)),
      card(schedule ? "Runs" : "Containers", table("containers", CONTAINER_COLUMNS, newestFirst, { whenEmpty: empty("None"), pageSize: 10 })),
      usageCard(workload, pods.filter(isPlaced), PROJECT_CHARTS)),
    card("Details", facts([
      ["Image", spec.template.spec.containers.map((/** @type {any} */ { image }) => h("div", null, imageName(image)))],
      ["Addresses", addressesOf(workload, pods.filter(isPlaced))],
      ["Schedule", schedule && h("code", null, schedule)],
      ["Last run", runs?.last],
      ["Next run", runs?.next],
      ["In Kubernetes", objectLink({ kind, ...metadata }, `${kind} ${metadata.name}`)],
    ])));
}

/** @param {{namespace: string, name: string, service: string, tab: string}} route */
export function servicePage({ namespace, name, service, tab }) {
  const { informers, applications } = useApplications(namespace);
  const project = applications.find((application) => application.name === name);
  const workload = project?.workloads.find(({ metadata }) => metadata.name === service);
  const podInformer = useObjects(KINDS.pods, { namespace });
  const crumbs = [h("a", { href: "#/" }, "Applications"), h("span", null, h("a", { href: projectLink({ namespace, name }) }, name))];
  if (!project || !workload?.spec.template) {
    return [pageHeader(service, null, crumbs), h("section.card", null, informers.map(pending).find(Boolean) || empty(`${name} has no service ${service}`))];
  }

  const isJob = Boolean(jobSchedule(workload));
  // The runs of a job have no owner.
  const isOwn = (/** @type {KubeObject} */ pod) => (isJob ? pod.metadata.labels["quorate.dev/compose-service"] : workloadOf(pod).name) === service;
  const pods = podInformer.items.filter((pod) => projectOf(pod) === name && isOwn(pod));
  const anyPod = { metadata: { namespace } };
  const views = [
    { id: "", label: "Summary", isOffered: true, view: () => summary(project, workload, pods) },
    { id: "logs", label: "Logs", isOffered: mayOn("get", KINDS.pods, anyPod, "log"), view: () => logsTab(workload, pods) },
    { id: "terminal", label: "Terminal", isOffered: !isJob && mayOn("create", KINDS.pods, anyPod, "exec"), view: () => terminalTab(workload, pods) },
  ];
  const current = views.find(({ id }) => id === tab) ?? views[0];
  const offered = views.filter((view) => view.isOffered || view === current);
  const state = isJob ? badge(observedWorkload(workload)) : health(workload, pods, observedContainers(project));
  const mayRestart = !isJob && !project.outage && mayOn("patch", /** @type {Kind} */ (kindOf(workload)), workload);
  return [
    pageHeader([serviceNames(workload).join(", "), state], mayRestart && button("Restart", () => restart(workload, `service ${service}`)), crumbs),
    outageCard(project),
    tabs(offered.map(({ id, label }) => [label, serviceLink(project, service, id), id === current.id])),
    pending(podInformer) || current.view(),
  ];
}
