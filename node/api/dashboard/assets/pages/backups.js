// @ts-check
// The page of backups: their target, the state of each application's, and the data that has none.

import { useApplications } from "../api/projects.js";
import { maySeeBackupTarget, useBackupTarget, useVolumeList } from "../api/volumes.js";
import { bytes } from "../model/format.js";
import { oldestBackup } from "../model/outage.js";
import { total } from "../model/series.js";
import { h } from "../ui/dom.js";
import { projectLink, selectedNamespace } from "../ui/router.js";
import { table } from "../ui/table.js";
import { card, empty, facts, failure, loading, pageHeader, pending } from "../ui/widgets.js";
import { setUpBackupsButton } from "./backup-setup.js";
import { backupButtons } from "./project-actions.js";
import { agoOrNever, scheduleOf, unprotectedCard, verificationOf } from "./volumes.js";

/** @import { Application } from "../api/projects.js" */
/** @import { Column } from "../ui/table.js" */

/** @param {Application} application A claim that has never been used has no data to lose. */
const withData = ({ volumes }) => volumes.filter(({ volume }) => volume);

/** @type {Column} */
export const NAME_COLUMN = {
  title: "Name", style: "name", value: ({ name, namespace }) => name || namespace,
  cell: ({ name, namespace }) => [
    h("a", { href: projectLink({ name, namespace }) }, name || namespace),
    name !== namespace && h("div.path", null, name ? `in namespace ${namespace}` : "namespace"),
  ],
};

/** @type {Record<"machines" | "lastBackup", Column>} The columns about an application's data that its two lists share. */
export const DATA_COLUMNS = {
  machines: { title: "Data on", style: "minor", value: (row) => [...new Set(withData(row).flatMap(({ node }) => node ?? []))].join(", ") || "–" },
  lastBackup: { title: "Last backup", style: "number muted", cell: (row) => (withData(row).length ? agoOrNever(oldestBackup(withData(row))) : "–") },
};

/** @param {Application} application */
function usedSpace(application) {
  const volumes = withData(application);
  return volumes.some(({ usedBytes }) => usedBytes === null) ? "–" : bytes(total(volumes, "usedBytes"));
}

/** @param {Application} application Shows a failed verification, or else the oldest. */
function worstVerification(application) {
  const volumes = withData(application).sort((a, b) => (a.lastVerified ?? 0) - (b.lastVerified ?? 0));
  return verificationOf(volumes.find(({ verificationError }) => verificationError) ?? volumes[0]);
}

function targetCard() {
  const { value: target, error } = useBackupTarget();
  if (error) return card("Target", failure(error));
  if (target === undefined) return card("Target", loading());
  if (target === null) return card("Target", empty("Nothing is backed up", setUpBackupsButton()));
  return card("Target", h("div.row", null, facts([
    ["Location", target.location],
    ["Schedule", scheduleOf(target)],
    ["Last backup of the site", agoOrNever(target.lastSiteBackup)],
    ["Last verified", agoOrNever(target.lastSiteVerified)],
    ["Backup failed", target.siteBackupError],
    ["Verification failed", target.siteVerificationError],
  ])));
}

export function backupsPage() {
  const scope = selectedNamespace();
  const { informers, applications } = useApplications(scope);
  /** @type {Column[]} */
  const columns = [
    NAME_COLUMN,
    DATA_COLUMNS.machines,
    { title: "Used", style: "minor number", isFolded: true, cell: usedSpace },
    DATA_COLUMNS.lastBackup,
    { title: "Verified", style: "minor number muted", cell: worstVerification },
    { title: "Schedule", style: "minor fluid muted", cell: (row) => [...new Set(withData(row).map(scheduleOf))].join("; ") },
    { title: "Actions", style: "number", cell: (row) => h("div.tools", null, backupButtons(row, "small")) },
  ];
  const rows = applications.filter((application) => withData(application).length > 0);
  const { value: volumes, error } = useVolumeList(scope);
  const state = informers.map(pending).find(Boolean) || (!volumes && (error ? failure(error) : loading()));
  return [
    pageHeader("Backups"),
    maySeeBackupTarget() && targetCard(),
    card("Applications", state || table("backups", columns, rows, { whenEmpty: empty("No application has data") })),
    unprotectedCard(scope),
  ];
}
