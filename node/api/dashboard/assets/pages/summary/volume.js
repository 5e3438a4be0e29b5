// @ts-check
// The summaries of PersistentVolumes and their claims.

import { useVolumes } from "../../api/volumes.js";
import { hasChosenSize } from "../../model/project.js";
import { objectLink } from "../../ui/widgets.js";
import { operationsCard, unprotectedReason, volumeFacts } from "../volumes.js";

/** @import { KubeObject } from "../../api/kinds.js" */

/** @param {KubeObject} object A claim or a PersistentVolume. Returns its entry in the list of volumes, if it has one. */
export function useVolumeOf({ kind, metadata, spec }) {
  const isClaim = kind === "PersistentVolumeClaim";
  const claim = isClaim ? metadata : spec.claimRef;
  const found = claim?.namespace ? useVolumes(claim.namespace)(claim) : undefined;
  // A released volume still names its claim, whose successor has another volume.
  return isClaim || found?.volume === metadata.name ? found : undefined;
}

/** @param {KubeObject} object @returns {import("../summary.js").Summary} */
export function volumeSummary(object) {
  const { kind, metadata, spec, status = {} } = object;
  const { claimRef, nodeAffinity } = spec;
  const isClaim = kind === "PersistentVolumeClaim";
  const claim = isClaim ? metadata : claimRef;
  const local = useVolumeOf(object);
  const isInUse = isClaim || status.phase === "Bound";
  const unprotected = isInUse ? unprotectedReason(claim?.namespace ?? "", `pvc/${claim?.name}`) : unprotectedReason("", `pv/${metadata.name}`);
  return {
    facts: [
      ["Phase", status.phase],
      ["Size", hasChosenSize(object, local) && (status.capacity ?? spec.capacity ?? spec.resources?.requests)?.storage],
      ["Access modes", spec.accessModes?.join(", ")],
      ["Storage class", objectLink({ kind: "StorageClass", name: spec.storageClassName })],
      ["Volume", objectLink({ kind: "PersistentVolume", name: spec.volumeName })],
      ["Claim", claimRef && objectLink({ ...claimRef, kind: "PersistentVolumeClaim" }, `${claimRef.namespace}/${claimRef.name}`)],
      ["Node", local ? undefined : nodeAffinity?.required?.nodeSelectorTerms?.[0]?.matchExpressions?.[0]?.values?.join(", ")],
      ...(local ? volumeFacts(local, object) : []),
      ["Not protected", unprotected],
      ["Path", local?.hostPath ? undefined : (spec.local ?? spec.hostPath)?.path],
      ["Reclaim policy", spec.persistentVolumeReclaimPolicy],
    ],
    lead: local && operationsCard([local]),
  };
}
