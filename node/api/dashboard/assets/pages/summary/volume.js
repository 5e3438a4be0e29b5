// @ts-check
// The summaries of PersistentVolumes and their claims.

import { useVolumes } from "../../api/volumes.js";
import { objectLink } from "../../ui/widgets.js";
import { unprotectedReason, volumeFacts } from "../volumes.js";

/** @param {import("../../api/kinds.js").KubeObject} object @returns {import("../summary.js").Summary} */
export function volumeSummary({ kind, metadata, spec, status = {} }) {
  const { claimRef, nodeAffinity } = spec;
  const isClaim = kind === "PersistentVolumeClaim";
  const claim = isClaim ? metadata : claimRef;
  const found = claim?.namespace ? useVolumes(claim.namespace)(claim) : undefined;
  // A released volume still names its claim, whose successor has another volume.
  const local = isClaim || found?.volume === metadata.name ? found : undefined;
  const isInUse = isClaim || status.phase === "Bound";
  const unprotected = isInUse ? unprotectedReason(claim?.namespace ?? "", `pvc/${claim?.name}`) : unprotectedReason("", `pv/${metadata.name}`);
  return {
    facts: [
      ["Phase", status.phase],
      ["Size", (status.capacity ?? spec.capacity ?? spec.resources?.requests)?.storage],
      ["Access modes", spec.accessModes?.join(", ")],
      ["Storage class", objectLink({ kind: "StorageClass", name: spec.storageClassName })],
      ["Volume", objectLink({ kind: "PersistentVolume", name: spec.volumeName })],
      ["Claim", claimRef && objectLink({ ...claimRef, kind: "PersistentVolumeClaim" }, `${claimRef.namespace}/${claimRef.name}`)],
      ["Node", local ? undefined : nodeAffinity?.required?.nodeSelectorTerms?.[0]?.matchExpressions?.[0]?.values?.join(", ")],
      ...(local ? volumeFacts(local) : []),
      ["Not protected", unprotected],
      ["Path", (spec.local ?? spec.hostPath)?.path],
      ["Reclaim policy", spec.persistentVolumeReclaimPolicy],
    ],
  };
}
