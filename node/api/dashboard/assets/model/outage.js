// @ts-check
// The way back for a project whose data is on a lost machine.

/** @import { Standby, Volume } from "../api/volumes.js" */
/**
 * @typedef {object} Outage
 * @property {string[]} machines Those that have the data. A deleted one has no name any more.
 * @property {{node: string, time: number, isAutomatic: boolean}} [standby] The oldest copy that can take over.
 * @property {number | null} backupTime
 * @property {boolean} isRestoring
 */

/** @param {Volume[]} volumes @returns {number | null} A project is only as safe as its oldest backup. */
export const oldestBackup = (volumes) => (volumes.length && Math.min(...volumes.map(({ lastBackup }) => lastBackup ?? 0))) || null;

/** @param {Volume} volume A replicated one moves to its other copy by itself. */
const isLost = ({ volume, copies, isNodeUnready, replicas }) => Boolean(volume) && (copies === 0 || (Boolean(isNodeUnready) && !replicas?.length));

/** @param {Volume[]} volumes @param {Standby[]} standbys Both are those of one project. @returns {Outage | undefined} */
export function outageOf(volumes, standbys) {
  const lost = volumes.filter(isLost);
  const due = standbys.filter(({ isPrimaryReady }) => !isPrimaryReady);
  if (lost.length + due.length === 0) return undefined;
  const copies = due.flatMap(({ node, copy, isArmed }) => (node && copy ? { node, time: copy.time, isAutomatic: isArmed } : []));
  return {
    machines: [...new Set([...lost.flatMap(({ node }) => node ?? []), ...due.map(({ primary }) => primary)])],
    standby: copies.sort((a, b) => a.time - b.time)[0],
    backupTime: oldestBackup(lost.filter(({ lastBackup }) => lastBackup !== null)),
    isRestoring: lost.some(({ operation }) => operation === "Restore"),
  };
}
