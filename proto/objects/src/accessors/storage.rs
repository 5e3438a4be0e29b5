//! Accessors for PersistentVolumeClaims, PersistentVolumes and VolumeAttachments.

use std::collections::BTreeMap;

use serde_json::Value;

object_views! {
    /// A view of the fields that PersistentVolumeClaims and PersistentVolumes have in common.
    struct Storage = as_storage: PersistentVolumeClaim | PersistentVolume {
        class_name, set_storage_class_name: Option<&'a str> = ["spec", "storageClassName"];
        class_name_json: Option<&'a Value> = ["spec", "storageClassName"];
        attributes_class_name: Option<&'a str> = ["spec", "volumeAttributesClassName"];
        access_modes: &'a [Value] = ["spec", "accessModes"];
        access_modes_json: Option<&'a Value> = ["spec", "accessModes"];
        volume_mode: Option<&'a str> = ["spec", "volumeMode"];
        phase: Option<&'a str> = ["status", "phase"];
    }

    /// A view of an object as a PersistentVolumeClaim.
    struct PersistentVolumeClaim = as_claim: PersistentVolumeClaim {
        /// Unlike [`Self::bound_volume`], it may be empty.
        volume_name, set_volume_name: Option<&'a str> = ["spec", "volumeName"];
        selector: Option<&'a Value> = ["spec", "selector"];
        data_source, set_data_source: Option<&'a Value> = ["spec", "dataSource"];
        data_source_ref, set_data_source_ref: Option<&'a Value> = ["spec", "dataSourceRef"];
        requests: Option<&'a Value> = ["spec", "resources", "requests"];
        requested_storage: Option<&'a str> = ["spec", "resources", "requests", "storage"];
        capacity: Option<&'a Value> = ["status", "capacity"];
        storage_capacity, set_status_storage_capacity: Option<&'a Value> = ["status", "capacity", "storage"];
        allocated_resources: Option<&'a Value> = ["status", "allocatedResources"];
        resize_status: Option<&'a str> = ["status", "allocatedResourceStatuses", "storage"];
        resize_statuses: BTreeMap<&'a str, &'a str> = ["status", "allocatedResourceStatuses"];
        current_attributes_class_name: Option<&'a str> = ["status", "currentVolumeAttributesClassName"];
        current_attributes_class_name_json: Option<&'a Value> = ["status", "currentVolumeAttributesClassName"];
        target_attributes_class_name: Option<&'a str> =
            ["status", "modifyVolumeStatus", "targetVolumeAttributesClassName"];
    }

    /// A view of an object as a PersistentVolume.
    struct PersistentVolume = as_volume: PersistentVolume {
        capacity, set_capacity: Option<&'a Value> = ["spec", "capacity"];
        storage_capacity, set_storage_capacity: Option<&'a Value> = ["spec", "capacity", "storage"];
        claim_ref: ObjectReference<'a> = ["spec", "claimRef"];
        claim_ref_json, set_claim_ref: Option<&'a Value> = ["spec", "claimRef"];
        reclaim_policy: Option<&'a str> = ["spec", "persistentVolumeReclaimPolicy"];
        mount_options: &'a [Value] = ["spec", "mountOptions"];
        required_node_affinity: Option<&'a Value> = ["spec", "nodeAffinity", "required"];
        csi: CsiSource<'a> = ["spec", "csi"];
        host_path: Option<&'a str> = ["spec", "hostPath", "path"];
        host_path_type: Option<&'a str> = ["spec", "hostPath", "type"];
        local: Option<&'a Value> = ["spec", "local"];
        local_path: Option<&'a str> = ["spec", "local", "path"];
        local_fs_type: Option<&'a str> = ["spec", "local", "fsType"];
        nfs_server: Option<&'a str> = ["spec", "nfs", "server"];
        nfs_path: Option<&'a str> = ["spec", "nfs", "path"];
        nfs_read_only: bool = ["spec", "nfs", "readOnly"];
        iscsi_chap_auth_session: bool = ["spec", "iscsi", "chapAuthSession"];
        iscsi_secret: ObjectReference<'a> = ["spec", "iscsi", "secretRef"];
        flex_volume: Option<&'a Value> = ["spec", "flexVolume"];
        flex_driver: Option<&'a str> = ["spec", "flexVolume", "driver"];
        flex_secret: ObjectReference<'a> = ["spec", "flexVolume", "secretRef"];
    }

    /// A view of an object as a VolumeAttachment.
    struct VolumeAttachment = as_attachment: VolumeAttachment {
        volume_name: Option<&'a str> = ["spec", "source", "persistentVolumeName"];
        node_name: Option<&'a str> = ["spec", "nodeName"];
        attached: bool = ["status", "attached"];
        attach_error: Option<&'a str> = ["status", "attachError", "message"];
        detach_error: Option<&'a str> = ["status", "detachError", "message"];
    }
}

views! {
    /// The `csi` source of a PersistentVolume.
    struct CsiSource: CSIPersistentVolumeSource {
        driver: Option<&'a str> = ["driver"];
        handle: Option<&'a str> = ["volumeHandle"];
        fs_type: Option<&'a str> = ["fsType"];
        read_only: bool = ["readOnly"];
        attributes: BTreeMap<&'a str, &'a str> = ["volumeAttributes"];
        stage_secret: ObjectReference<'a> = ["nodeStageSecretRef"];
        publish_secret: ObjectReference<'a> = ["nodePublishSecretRef"];
        expand_secret: ObjectReference<'a> = ["nodeExpandSecretRef"];
    }

    /// A reference to a claim or a Secret. A reference to a Secret has no UID.
    struct ObjectReference: ObjectReference {
        namespace: Option<&'a str> = ["namespace"];
        name: Option<&'a str> = ["name"];
        uid: Option<&'a str> = ["uid"];
    }
}

impl Storage<'_> {
    /// Returns whether the access modes include `mode`.
    #[must_use]
    pub fn has_access_mode(self, mode: &str) -> bool {
        self.access_modes().iter().any(|listed| listed == mode)
    }

    /// Returns whether an access mode allows several nodes, which a provisioned volume does not.
    #[must_use]
    pub fn is_shared(self) -> bool {
        self.has_access_mode("ReadWriteMany") || self.has_access_mode("ReadOnlyMany")
    }

    /// Returns whether the volume is a raw block device.
    #[must_use]
    pub fn is_block(self) -> bool {
        self.volume_mode() == Some("Block")
    }
}

impl<'a> PersistentVolumeClaim<'a> {
    /// Returns the name of the claim's volume. An empty `spec.volumeName` counts as unbound.
    #[must_use]
    pub fn bound_volume(self) -> Option<&'a str> {
        self.volume_name().filter(|name| !name.is_empty())
    }
}

impl<'a> PersistentVolume<'a> {
    /// Returns the namespace and the name of a Secret that an `iscsi` or `flexVolume` source refers to.
    /// As in Kubernetes, the namespace defaults to that of the claim.
    pub(crate) fn resolve_secret(self, secret: ObjectReference<'a>) -> Option<(&'a str, &'a str)> {
        let namespace = secret.namespace().filter(|name| !name.is_empty()).or(self.claim_ref().namespace())?;
        Some((namespace, secret.name().filter(|name| !name.is_empty())?))
    }
}
