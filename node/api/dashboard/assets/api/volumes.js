// @ts-check
// The volumes that `quorate volume list` shows.

import { usePoll } from "../ui/runtime.js";
import { may } from "./access.js";
import { command, json } from "./client.js";

/**
 * @typedef {object} Volume A `VolumeSummary` of `proto/src/rpc/volume.rs`.
 * @property {string} namespace
 * @property {string} claim
 * @property {string | null} volume
 * @property {string | null} node
 * @property {boolean} [isNodeUnready]
 * @property {string | null} [hostPath] The directory of a volume in place.
 * @property {number} requestedBytes
 * @property {number | null} usedBytes
 * @property {number} copies
 * @property {{node: string, state: string, isServing: boolean, waiting: string | null}[]} [replicas]
 * @property {number | null} lastBackup
 * @property {number | null} [lastVerified]
 * @property {boolean} [isPartlyVerified]
 * @property {string | null} [verificationError]
 * @property {Schedule | null} schedule
 * @property {string | null} operation
 */

/**
 * @typedef {object} Standby A `StandbyStatus`.
 * @property {string} namespace
 * @property {string | null} project
 * @property {string[]} claims
 * @property {string} primary
 * @property {boolean} isPrimaryReady
 * @property {string | null} node
 * @property {{time: number, lagSeconds: number} | null} copy
 * @property {string | null} fault
 * @property {number | null} failoverSeconds
 * @property {string | null} manualBecause
 * @property {boolean} isArmed
 */

/**
 * @typedef {{everySeconds: number, keep: number, keepDaily?: number, keepWeekly?: number, keepMonthly?: number}} Schedule
 * @typedef {object} Target A `TargetStatus`.
 * @property {string} location
 * @property {Schedule | null} schedule
 * @property {number | null} lastSiteBackup
 * @property {string | null} siteBackupError
 * @property {number | null} lastSiteVerified
 * @property {string | null} siteVerificationError
 */

/** @typedef {{namespace: string | null, object: string, reason: string}} UnprotectedData `object` is `KIND/NAME`. */

/**
 * @typedef {{id: string, time: number, isForeign: boolean, volumes: {claim: string}[]}} Backup A `BackupSnapshot`.
 * @typedef {object} Operation An `OperationStatus`.
 * @property {string} action
 * @property {string[]} claims
 * @property {string | null} targetNode
 * @property {string} phase
 * @property {{doneBytes: number, totalBytes: number} | null} progress
 * @property {string | null} waiting
 * @property {string | null} error
 * @property {number} created
 */

const POLL_INTERVAL = 10_000;
const OPERATIONS_INTERVAL = 2000;

/** Listing backups opens their repository. */
const BACKUPS_INTERVAL = 60_000;

/** A lost node may leave a request unanswered, which would stop the polling. */
const TIMEOUT = 15_000;

/** @param {string} namespace */
export function useVolumeList(namespace) {
  return usePoll(`volume list ${namespace}`, POLL_INTERVAL, async () => {
    /** @type {{items: Volume[], unprotected?: UnprotectedData[] | null, standbys?: Standby[]}} */
    const { items, unprotected, standbys } = await json(`/dashboard/volumes?namespace=${encodeURIComponent(namespace)}`, { signal: AbortSignal.timeout(TIMEOUT) });
    return { volumes: new Map(items.map((volume) => [`${volume.namespace}/${volume.claim}`, volume])), unprotected, standbys };
  });
}

export const maySeeBackupTarget = () => may({ verb: "get", group: "quorate.dev", resource: "backuptargets" });

/** @returns {{value?: Target | null, error?: any}} The value is null if no target is set. */
export function useBackupTarget() {
  if (!maySeeBackupTarget()) return {};
  return usePoll("backup target", POLL_INTERVAL, async () => JSON.parse(await command({ backupTarget: {} }, AbortSignal.timeout(TIMEOUT))));
}

/** @param {string} namespace @param {"operations" | "snapshots"} action @param {number} interval */
const useListing = (namespace, action, interval) =>
  usePoll(`${action} ${namespace}`, interval, async (signal) => JSON.parse(await command({ volume: { namespace, action } }, signal)));

/** @param {string} namespace @returns {{value?: Operation[], error?: Error}} Oldest first. */
export const useOperations = (namespace) => useListing(namespace, "operations", OPERATIONS_INTERVAL);

/** @param {string} namespace @returns {{value?: Backup[], error?: Error}} Oldest first. */
export const useBackups = (namespace) => useListing(namespace, "snapshots", BACKUPS_INTERVAL);

/**
 * Returns the data that no backup covers.
 * @param {string} namespace An empty string stands for all namespaces.
 * @returns {UnprotectedData[]}
 */
export const useUnprotected = (namespace) => useVolumeList(namespace).value?.unprotected ?? [];

/**
 * @param {{namespace: string, name: string}} project An empty name stands for the claims outside projects.
 * @param {string} scope The list to read, so that a page with many projects makes one request. @returns {Standby[]}
 */
export function useStandbys({ namespace, name }, scope = namespace) {
  const standbys = useVolumeList(scope).value?.standbys ?? [];
  return standbys.filter((standby) => standby.namespace === namespace && (standby.project ?? "") === name);
}

/**
 * Returns a function that finds the volume of a claim. It finds none for other classes, and none if the
 * user may not list the claims.
 * @param {string} namespace An empty string stands for all namespaces.
 * @returns {(claim?: {namespace?: string, name?: string}) => Volume | undefined}
 */
export function useVolumes(namespace) {
  const list = useVolumeList(namespace).value;
  return (claim) => list?.volumes.get(`${claim?.namespace}/${claim?.name}`);
}
