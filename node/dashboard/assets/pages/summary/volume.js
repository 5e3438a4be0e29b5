// @ts-check
// The summaries of PersistentVolumes and their claims.

import { objectLink } from "../../ui/widgets.js";

/** @param {import("../../api/kinds.js").KubeObject} object @returns {import("../summary.js").Summary} */
export function volumeSummary({ spec, status = {} }) {
  const { claimRef, nodeAffinity } = spec;
  return {
    facts: [
      ["Phase", status.phase],
      ["Size", (status.capacity ?? spec.capacity ?? spec.resources?.requests)?.storage],
      ["Access modes", spec.accessModes?.join(", ")],
      ["Storage class", objectLink({ kind: "StorageClass", name: spec.storageClassName })],
      ["Volume", objectLink({ kind: "PersistentVolume", name: spec.volumeName })],
      ["Claim", claimRef && objectLink({ ...claimRef, kind: "PersistentVolumeClaim" }, `${claimRef.namespace}/${claimRef.name}`)],
      ["Node", nodeAffinity?.required?.nodeSelectorTerms?.[0]?.matchExpressions?.[0]?.values?.join(", ")],
      ["Path", (spec.local ?? spec.hostPath)?.path],
      ["Reclaim policy", spec.persistentVolumeReclaimPolicy],
    ],
  };
}
