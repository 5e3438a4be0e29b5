//! Storage objects as the sidecars of a CSI driver write them.

use quorate_proto::kv::key::Key;
use serde_json::{Value, json};

use super::{Cluster, claim};

pub(crate) const DRIVER: &str = "disk.example.com";

/// Returns the class `disk` of [`DRIVER`].
pub(crate) fn csi_class(binding_mode: &str) -> Value {
    json!({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": "disk"},
        "provisioner": DRIVER, "volumeBindingMode": binding_mode})
}

/// Returns a claim of the class `disk`.
pub(crate) fn csi_claim(name: &str) -> Value {
    let mut claim = claim(name);
    claim["spec"]["storageClassName"] = "disk".into();
    claim
}

/// Returns an available volume of the class `disk`.
pub(crate) fn csi_volume(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": {
        "storageClassName": "disk", "capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"],
        "csi": {"driver": DRIVER, "volumeHandle": name}, "persistentVolumeReclaimPolicy": "Delete",
    }})
}

impl Cluster {
    /// Creates the volume `pv-CLAIM` for a claim, as an external provisioner would.
    pub(crate) fn provision(&mut self, claim: &Key) -> Key {
        let mut volume = csi_volume(&format!("pv-{}", claim.name()));
        let claim = &self.get(claim).object;
        volume["spec"]["accessModes"] = json!(claim.items(&["spec", "accessModes"]));
        volume["spec"]["claimRef"] = json!({"namespace": "default", "name": claim.name(), "uid": claim.uid()});
        self.apply(volume)
    }

    /// Returns the node that is selected for a claim.
    pub(crate) fn selected_node(&self, claim: &Key) -> Option<&str> {
        self.get(claim).object.annotation("volume.kubernetes.io/selected-node")
    }
}
