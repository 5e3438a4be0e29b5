// @ts-check
// The first page: the Compose projects, the namespaces that have other workloads or claims, and what needs attention.

import { useHealth } from "../api/health.js";
import { useObjects } from "../api/informer.js";
import { KINDS } from "../api/kinds.js";
import { useApplications } from "../api/projects.js";
import { useBackupTarget } from "../api/volumes.js";
import { jobSchedule } from "../model/status.js";
import { h } from "../ui/dom.js";
import { selectedNamespace } from "../ui/router.js";
import { table } from "../ui/table.js";
import { badge, empty, pageHeader, pending } from "../ui/widgets.js";
import { addressesOf } from "./addresses.js";
import { setUpBackupsButton } from "./backup-setup.js";
import { DATA_COLUMNS, NAME_COLUMN } from "./backups.js";
import { observedNode, observedWorkload } from "./observed.js";
import { problemsIn } from "./problems.js";
import { outageCard } from "./recovery.js";
import { freeSpace, lastBackup, readiness, tolerance } from "./stats.js";

/** @import { Application } from "../api/projects.js" */

/** @type {import("../model/status.js").Tone[]} The most urgent comes first. */
const URGENCY = ["bad", "busy", "stale", "ok", "idle"];

/** @param {Application} application @returns {import("../model/status.js").Status} That of its worst service. */
export function applicationStatus({ workloads, outage }) {
  // A job says nothing about whether the services beside it run.
  const services = workloads.filter((workload) => !jobSchedule(workload));
  const statuses = (services.length ? services : workloads).map(observedWorkload);
  const [worst] = statuses.sort((a, b) => URGENCY.indexOf(a.tone) - URGENCY.indexOf(b.tone));
  if (!worst || worst.tone === "idle") return { tone: "idle", label: "Not running" };
  return outage ? { tone: "bad", label: "Unavailable" } : worst;
}

/** @param {string} scope A namespace, or an empty string for all. */
export function applicationsTable(scope) {
  const { informers, applications } = useApplications(scope);
  return informers.map(pending).find(Boolean) || table("applications", [
    NAME_COLUMN,
    { title: "Status", value: (row) => applicationStatus(row).label, cell: (row) => badge(applicationStatus(row)) },
    { title: "Address", style: "minor", isFolded: true, cell: (/** @type {Application} */ row) => row.workloads.map((workload) => addressesOf(workload, [])) },
    { title: "Services", style: "minor number", value: (row) => row.workloads.length },
    DATA_COLUMNS.machines,
    { ...DATA_COLUMNS.lastBackup, style: "minor number muted" },
  ], applications, { whenEmpty: empty("No applications", "Projects appear here after `quorate compose up`, and so do namespaces with workloads.") });
}

export function applicationsPage() {
  const scope = selectedNamespace();
  const problems = problemsIn(scope);
  const nodes = useObjects(KINDS.nodes);
  return [
    pageHeader(["Applications", problems.isHealthy && badge({ tone: "ok", label: "No problems" })], useBackupTarget().value === null && setUpBackupsButton()),
    useApplications(scope).applications.map((application) => outageCard(application)),
    h("section.card", null, applicationsTable(scope)),
    problems.content,
    h("div.stats", null,
      tolerance(useHealth()),
      readiness("Machines", "#/nodes", nodes.isLoaded, nodes.items.map(observedNode)),
      lastBackup(),
      freeSpace(nodes.items)),
  ];
}
