//! The files of volumes that hold what the cluster knows: config maps, secrets, fields of the pod, and several of these in one (pure).
//!
//! Invariant: no file leads out of its volume, nor into what the volume keeps for itself.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_objects::{
    k8s::api::core::v1::{DownwardAPIVolumeFile, KeyToPath, ProjectedVolumeSource},
    snapshot::Snapshot,
};

use crate::{
    pod::{
        BoundPod,
        env::{self, Place},
    },
    runtime::File,
};

/// Permission bits of files for which none are given, as in Kubernetes.
const FILE_MODE: u32 = 0o644;

/// Files by their path below a volume.
pub(crate) type Files = BTreeMap<String, File>;

/// Which permission bits are meant.
pub(crate) fn mode(given: Option<i32>) -> u32 {
    given.and_then(|mode| u32::try_from(mode).ok()).map_or(FILE_MODE, |mode| mode & 0o777)
}

/// The entries of a config map or secret as files: all of them, or those that are named.
pub(crate) fn of_entries(
    entries: BTreeMap<String, Vec<u8>>,
    items: Option<&[KeyToPath]>,
    default: u32,
    optional: Option<bool>,
) -> Result<Files, String> {
    let Some(items) = items.filter(|items| !items.is_empty()) else {
        let file = |content: Vec<u8>| File { content: content.into(), mode: default };
        return entries.into_iter().map(|(name, content)| Ok((inside(&name)?, file(content)))).collect();
    };
    let mut files = Files::new();
    for item in items {
        match entries.get(&item.key) {
            // It may be wanted under several paths.
            Some(content) => {
                let mode = item.mode.map_or(default, |given| mode(Some(given)));
                files.insert(inside(&item.path)?, File { content: Bytes::copy_from_slice(content), mode });
            }
            None if optional == Some(true) => {}
            None => {
                let key = &item.key;
                return Err(format!("references non-existent config key: {key}; add it, or set `optional: true`"));
            }
        }
    }
    Ok(files)
}

/// Fields of a pod, and resources of its containers, as files.
pub(crate) fn of_pod(
    bound: &BoundPod,
    place: Place<'_>,
    items: Option<&[DownwardAPIVolumeFile]>,
    default: u32,
) -> Result<Files, String> {
    let mut files = Files::new();
    for item in items.into_iter().flatten() {
        let text = match (&item.field_ref, &item.resource_field_ref) {
            (Some(field), _) => env::field(bound, place, &field.field_path)?,
            (None, Some(resource)) => env::resource(bound, place, None, resource)?,
            (None, None) => return Err(format!("`{}` names neither a field nor a resource", item.path)),
        };
        let mode = item.mode.map_or(default, |given| mode(Some(given)));
        files.insert(inside(&item.path)?, File { content: Bytes::from(text), mode });
    }
    Ok(files)
}

/// Everything that a projected volume gathers; where two sources have a file of the same path, the later one's.
pub(crate) fn projected(
    bound: &BoundPod,
    snapshot: &Snapshot,
    place: Place<'_>,
    volume: &ProjectedVolumeSource,
) -> Result<Files, String> {
    let (namespace, default) = (&bound.reference.namespace, mode(volume.default_mode));
    let mut files = Files::new();
    for source in volume.sources.iter().flatten() {
        files.extend(if let Some(map) = &source.config_map {
            let entries = env::config_map(snapshot, namespace, &map.name, map.optional)?.unwrap_or_default();
            of_entries(entries, map.items.as_deref(), default, map.optional)?
        } else if let Some(secret) = &source.secret {
            let entries = env::secret(snapshot, namespace, &secret.name, secret.optional)?.unwrap_or_default();
            of_entries(entries, secret.items.as_deref(), default, secret.optional)?
        } else if let Some(fields) = &source.downward_api {
            of_pod(bound, place, fields.items.as_deref(), default)?
        } else {
            return Err("this kind of projection is not supported".to_owned());
        });
    }
    Ok(files)
}

/// A path below the volume: it does not lead out of it, nor into what the volume keeps for itself (`..data`).
fn inside(path: &str) -> Result<String, String> {
    let good = !path.is_empty()
        && !path.starts_with('/')
        && path.split('/').all(|part| !part.starts_with("..") && !part.is_empty());
    if good { Ok(path.to_owned()) } else { Err(format!("`{path}` is no path below a volume")) }
}
