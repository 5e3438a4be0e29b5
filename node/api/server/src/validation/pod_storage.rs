//! Validation of a pod's inline CSI volumes, SAN disks, generic ephemeral volumes and raw block devices.

use std::collections::BTreeSet;

use quorate_objects::k8s::api::core::v1::{
    CSIVolumeSource, EphemeralVolumeSource, Pod, PodSpec, Volume, VolumeDevice, VolumeMount,
};
use quorate_storage::csi;
use serde_json::json;

use super::{
    disk, labels, names,
    rules::{required_or_invalid, syntax},
    storage,
};
use crate::errors::{FieldError, truncate};

pub(super) fn spec(path: &str, spec: &PodSpec, errors: &mut Vec<FieldError>) {
    let volumes = spec.volumes.as_deref().unwrap_or_default();
    for (index, volume) in volumes.iter().enumerate() {
        if let Some(source) = &volume.csi {
            inline(&format!("{path}.volumes[{index}].csi"), source, errors);
        }
        if let Some(source) = &volume.iscsi {
            disk::iscsi(&format!("{path}.volumes[{index}].iscsi"), &json!(source), errors);
        }
        if let Some(source) = &volume.flex_volume {
            disk::flex(&format!("{path}.volumes[{index}].flexVolume"), &json!(source), errors);
        }
        if let Some(source) = &volume.fc {
            disk::fc(&format!("{path}.volumes[{index}].fc"), &json!(source), errors);
        }
        if let Some(source) = &volume.ephemeral {
            ephemeral(&format!("{path}.volumes[{index}].ephemeral.volumeClaimTemplate"), source, errors);
        }
    }
    let init = spec.init_containers.as_deref().unwrap_or_default();
    for (list, containers) in [("initContainers", init), ("containers", spec.containers.as_slice())] {
        for (index, container) in containers.iter().enumerate() {
            let Some(own) = &container.volume_devices else { continue };
            let mounts = container.volume_mounts.as_deref().unwrap_or_default();
            devices(&format!("{path}.{list}[{index}]"), own, mounts, volumes, errors);
        }
    }
    for (index, container) in spec.ephemeral_containers.iter().flatten().enumerate() {
        let Some(own) = &container.volume_devices else { continue };
        let mounts = container.volume_mounts.as_deref().unwrap_or_default();
        devices(&format!("{path}.ephemeralContainers[{index}]"), own, mounts, volumes, errors);
    }
}

/// Validates the names that the claims of a pod's generic ephemeral volumes will have.
pub(super) fn ephemeral_claim_names(pod: &Pod, errors: &mut Vec<FieldError>) {
    let (Some(pod_name), Some(spec)) = (&pod.metadata.name, &pod.spec) else { return };
    let volumes = spec.volumes.as_deref().unwrap_or_default();
    for (index, volume) in volumes.iter().enumerate().filter(|(_, volume)| volume.ephemeral.is_some()) {
        let path = format!("spec.volumes[{index}].name");
        let claim = csi::ephemeral_claim_name(pod_name, &volume.name);
        if let Err(error) = names::subdomain(&claim) {
            errors.push(FieldError::invalid(&path, format!("is part of the name of a claim, which {error}")));
        }
        let mut named = volumes.iter().filter_map(|other| other.persistent_volume_claim.as_ref());
        if named.any(|source| source.claim_name == claim) {
            let message = format!("yields the claim `{}`, which another volume of the pod names", truncate(&claim));
            errors.push(FieldError::invalid(&path, message));
        }
    }
}

fn inline(path: &str, source: &CSIVolumeSource, errors: &mut Vec<FieldError>) {
    if source.driver.is_empty() {
        errors.push(FieldError::required(&format!("{path}.driver"), "is missing"));
    } else if let Err(error) = names::driver(&source.driver) {
        errors.push(error.at(&format!("{path}.driver")));
    }
    if let Some(secret) = &source.node_publish_secret_ref
        && let Err(error) = names::subdomain(&secret.name)
    {
        errors.push(FieldError::new(
            required_or_invalid(&secret.name),
            &format!("{path}.nodePublishSecretRef.name"),
            error,
        ));
    }
}

fn ephemeral(path: &str, source: &EphemeralVolumeSource, errors: &mut Vec<FieldError>) {
    let Some(template) = &source.volume_claim_template else {
        errors.push(FieldError::required(path, "is missing"));
        return;
    };
    storage::claim_spec(&format!("{path}.spec"), Some(&template.spec), errors);
    let Some(metadata) = &template.metadata else { return };
    let own_labels = metadata.labels.iter().flatten().map(|(key, value)| (key.as_str(), value.as_str()));
    labels(&format!("{path}.metadata.labels"), own_labels, errors);
    for key in metadata.annotations.iter().flat_map(|annotations| annotations.keys()) {
        syntax(&format!("{path}.metadata.annotations"), Some(key), names::qualified, errors);
    }
    let has_text = |text: &Option<String>| text.as_ref().is_some_and(|text| !text.is_empty());
    let others = [
        ("name", has_text(&metadata.name)),
        ("generateName", has_text(&metadata.generate_name)),
        ("namespace", has_text(&metadata.namespace)),
        ("finalizers", metadata.finalizers.as_ref().is_some_and(|list| !list.is_empty())),
        ("ownerReferences", metadata.owner_references.as_ref().is_some_and(|list| !list.is_empty())),
    ];
    for (field, _) in others.into_iter().filter(|(_, is_set)| *is_set) {
        let message = "must not be set: the claim gets only labels and annotations from its template";
        errors.push(FieldError::forbidden(&format!("{path}.metadata.{field}"), message));
    }
}

/// Validates the `volumeDevices` of the container at `path`.
fn devices(
    path: &str,
    devices: &[VolumeDevice],
    mounts: &[VolumeMount],
    volumes: &[Volume],
    errors: &mut Vec<FieldError>,
) {
    let mut used_names: BTreeSet<&str> = mounts.iter().map(|mount| mount.name.as_str()).collect();
    let mut used_paths: BTreeSet<&str> = mounts.iter().map(|mount| mount.mount_path.as_str()).collect();
    for (index, device) in devices.iter().enumerate() {
        let field = format!("{path}.volumeDevices[{index}].name");
        let name = truncate(&device.name);
        match volumes.iter().find(|volume| volume.name == device.name) {
            None => {
                let problem = FieldError::not_found(&field, format!("is `{name}`, but the pod has no such volume"));
                errors.push(problem.hint("add it to `volumes`"));
            }
            Some(volume) if volume.persistent_volume_claim.is_none() && volume.ephemeral.is_none() => {
                let message = format!("is `{name}`, which is not a `persistentVolumeClaim` or `ephemeral` volume");
                errors.push(FieldError::invalid(&field, message));
            }
            Some(_) => {}
        }
        if !used_names.insert(device.name.as_str()) {
            let message = format!("is `{name}`, which the container already uses as a mount or a device");
            errors.push(FieldError::invalid(&field, message));
        }

        let field = format!("{path}.volumeDevices[{index}].devicePath");
        if let Err(error) = names::host_path(&device.device_path) {
            errors.push(FieldError::new(required_or_invalid(&device.device_path), &field, error));
        }
        if !used_paths.insert(device.device_path.as_str()) {
            errors.push(FieldError::invalid(&field, format!("`{}` is used twice", truncate(&device.device_path))));
        }
    }
}
