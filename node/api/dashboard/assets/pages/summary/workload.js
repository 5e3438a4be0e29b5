// @ts-check
// The summary of a workload: its rollout, its revisions, and the Jobs of a CronJob.

import { mayOn } from "../../api/access.js";
import { useObjects } from "../../api/informer.js";
import { KINDS, kindOf } from "../../api/kinds.js";
import { replicas, selectorText } from "../../model/status.js";
import { h } from "../../ui/dom.js";
import { table } from "../../ui/table.js";
import { ago, badge, button, card, empty, imageName, meter, pending } from "../../ui/widgets.js";
import { rollBack } from "../actions.js";
import { images, workloadColumns } from "../columns.js";
import { isStale } from "../observed.js";
import { ownedBy } from "../related.js";

/** @import { Kind, KubeObject } from "../../api/kinds.js" */

/** @param {KubeObject} stored A ReplicaSet or a ControllerRevision. @returns {number} */
const revisionOf = (stored) => stored.revision ?? Number(stored.metadata.annotations?.["deployment.kubernetes.io/revision"] ?? 0);

/** @param {KubeObject} workload */
function rolloutCard(workload) {
  const { ready, desired, updated, total } = replicas(workload);
  /** @param {string} label @param {number} number @param {number} of @param {string} tone */
  const progress = (label, number, of, tone) => h("div.gauge", null, h("span", null, label), h("span", null, `${number} of ${of}`), meter(number / of, tone));
  const isReady = ready >= desired;
  const tone = isStale() ? "stale" : isReady ? "ok" : "busy";
  return card("Rollout", h("div.gauges", null,
    progress("Updated", updated, Math.max(desired, total), ""), progress(isStale() ? "Were ready" : "Ready", ready, desired, tone)));
}

/** @param {KubeObject} workload */
function historyCard(workload) {
  const stored = useObjects(workload.kind === "Deployment" ? KINDS.replicasets : KINDS.controllerrevisions, { namespace: workload.metadata.namespace });
  const revisions = stored.items.filter(ownedBy(workload)).sort((a, b) => revisionOf(b) - revisionOf(a));
  const mayRollBack = mayOn("patch", /** @type {Kind} */ (kindOf(workload)), workload);
  return card("History", pending(stored) || table("history", [
    { title: "Revision", cell: revisionOf },
    { title: "Images", style: "clip", cell: images },
    { title: "Cause", style: "minor wrap muted", cell: (row) => row.metadata.annotations?.["kubernetes.io/change-cause"] },
    { title: "Age", style: "minor number muted", cell: (row) => ago(row.metadata.creationTimestamp) },
    {
      title: "Action", style: "number",
      cell: (row) => (row === revisions[0] ? badge({ tone: "ok", label: "Current" }) : mayRollBack && button("Roll back", () => rollBack(workload, revisionOf(row)), "small")),
    },
  ], revisions, { whenEmpty: empty("No revisions") }));
}

/** @param {KubeObject} cronJob */
function jobsCard(cronJob) {
  const jobs = useObjects(KINDS.jobs, { namespace: cronJob.metadata.namespace });
  const columns = workloadColumns(false).filter(({ title }) => !["Kind", "Images"].includes(title));
  return card("Jobs", pending(jobs) || table("jobs", columns, jobs.items.filter(ownedBy(cronJob)), { whenEmpty: empty("No Jobs yet") }));
}

/** @param {KubeObject} workload @returns {import("../summary.js").Summary} */
export function workloadSummary(workload) {
  const { kind, spec, status = {} } = workload;
  const rollsOut = ["Deployment", "StatefulSet", "DaemonSet"].includes(kind);
  return {
    facts: [
      ["Images", images(workload).split(", ").map((image) => h("div", null, imageName(image)))],
      ["Strategy", (spec.strategy ?? spec.updateStrategy)?.type],
      ["Selector", spec.selector && selectorText(spec.selector)],
      ["Schedule", spec.schedule && [h("code", null, spec.schedule), spec.timeZone && ` ${spec.timeZone}`]],
      ["Last scheduled", ago(status.lastScheduleTime, " ago")],
      ["Succeeded", status.succeeded],
      ["Failed", status.failed],
      ["Completed", ago(status.completionTime, " ago")],
    ],
    lead: rollsOut ? rolloutCard(workload) : kind === "CronJob" && jobsCard(workload),
    cards: rollsOut && historyCard(workload),
  };
}
