// @ts-check
// The fill level of a node's disks.

/** @import { Disk } from "../api/usage.js" */

/** @param {Disk} disk @returns {number} The bytes that pods cannot use, which include those reserved for root. */
export const usedBytes = (disk) => disk.capacityBytes - disk.availableBytes;

/** @param {Disk} disk */
export const usedFraction = (disk) => usedBytes(disk) / disk.capacityBytes || 0;

/** @param {Disk[]} disks @returns {Disk | undefined} */
export const fullest = (disks = []) => disks.toSorted((a, b) => usedFraction(b) - usedFraction(a))[0];

/** @param {import("../api/kinds.js").KubeObject} node @returns {number | undefined} The space that it has left for volumes. */
export function freeBytes({ metadata }) {
  const free = Number(metadata.annotations?.["quorate.dev/volume-free-bytes"]);
  return free >= 0 ? free : undefined;
}
