//! Contents of ConfigMap, Secret, downward API and projected volumes (pure).
//!
//! Invariant: no file path escapes its volume or enters the volume's reserved `..` entries.
//!
//! Invariant: the files of one pod stay within a limit, however often its volumes repeat a source.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_objects::{
    k8s::api::core::v1::{DownwardAPIVolumeFile, KeyToPath, ProjectedVolumeSource, Volume},
    snapshot::Snapshot,
};
use quorate_runtime::{File, VolumeSource};

use crate::{
    pod::{
        BoundPod,
        env::{self, PodLocation},
        source::{Source, SourceKind},
    },
    volume::error::VolumeError,
};

/// Maximum size of the contents and paths of the files in a pod's `configMap`, `secret`, `downwardAPI` and `projected`
/// volumes.
/// Manual: limits/pods; unit: bytes
const MAX_POD_BYTES: usize = 16 << 20;

/// Maximum number of files in a pod's `configMap`, `secret`, `downwardAPI` and `projected` volumes. A directory counts
/// for each file below it.
/// Manual: limits/pods
const MAX_POD_ENTRIES: usize = 16 << 10;

/// Default file mode, as in Kubernetes.
const FILE_MODE: u32 = 0o644;

/// Files keyed by their path relative to the volume.
type VolumeFiles = BTreeMap<String, File>;

/// Returns the permission bits of `given`, or the default mode.
pub(crate) fn mode(given: Option<i32>) -> u32 {
    given.and_then(|mode| u32::try_from(mode).ok()).map_or(FILE_MODE, |mode| mode & 0o777)
}

/// Builds the files of one pod's volumes, and charges them to the pod's limit.
pub(crate) struct Projector<'a> {
    pub(crate) bound: &'a BoundPod,
    pub(crate) snapshot: &'a Snapshot,
    pub(crate) location: PodLocation<'a>,
    /// The values that were read, by source and key. The files of one key share their memory.
    values: BTreeMap<(SourceKind, &'a str, &'a str), Bytes>,
    bytes: usize,
    entries: usize,
}

/// A reference to a ConfigMap or Secret.
struct Reference<'a> {
    kind: SourceKind,
    name: &'a str,
    /// The keys to project. Without any, all are.
    items: Option<&'a [KeyToPath]>,
    optional: Option<bool>,
}

impl<'a> Projector<'a> {
    pub(crate) const fn new(bound: &'a BoundPod, snapshot: &'a Snapshot, location: PodLocation<'a>) -> Self {
        Self { bound, snapshot, location, values: BTreeMap::new(), bytes: 0, entries: 0 }
    }

    /// Returns the files of a volume, or `None` if it is of another type.
    pub(crate) fn volume(&mut self, volume: &'a Volume) -> Result<Option<VolumeSource>, VolumeError> {
        let mut files = VolumeFiles::new();
        let secret = if let Some(map) = &volume.config_map {
            let kind = SourceKind::ConfigMapFiles;
            let reference = Reference { kind, name: &map.name, items: map.items.as_deref(), optional: map.optional };
            self.add_entries(&mut files, &reference, mode(map.default_mode))?;
            false
        } else if let Some(secret) = &volume.secret {
            let name = secret.secret_name.as_deref().unwrap_or_default();
            let items = secret.items.as_deref();
            let reference = Reference { kind: SourceKind::Secret, name, items, optional: secret.optional };
            self.add_entries(&mut files, &reference, mode(secret.default_mode))?;
            true
        } else if let Some(fields) = &volume.downward_api {
            self.add_fields(&mut files, fields.items.as_deref(), mode(fields.default_mode))?;
            false
        } else if let Some(projected) = &volume.projected {
            self.add_projections(&mut files, projected)?;
            projected.sources.iter().flatten().any(|source| source.secret.is_some())
        } else {
            return Ok(None);
        };
        Ok(Some(VolumeSource::Files { files, secret }))
    }

    /// Adds the sources of a projected volume. If two define the same path, the later one wins.
    fn add_projections(
        &mut self,
        files: &mut VolumeFiles,
        volume: &'a ProjectedVolumeSource,
    ) -> Result<(), VolumeError> {
        let default = mode(volume.default_mode);
        for source in volume.sources.iter().flatten() {
            if let Some(map) = &source.config_map {
                let kind = SourceKind::ConfigMapFiles;
                let reference =
                    Reference { kind, name: &map.name, items: map.items.as_deref(), optional: map.optional };
                self.add_entries(files, &reference, default)?;
            } else if let Some(secret) = &source.secret {
                let kind = SourceKind::Secret;
                let items = secret.items.as_deref();
                let reference = Reference { kind, name: &secret.name, items, optional: secret.optional };
                self.add_entries(files, &reference, default)?;
            } else if let Some(fields) = &source.downward_api {
                self.add_fields(files, fields.items.as_deref(), default)?;
            } else if source.service_account_token.is_none() {
                // A token is added by the mount action, as `volume::token` plans it.
                return Err(VolumeError::UnsupportedProjection);
            }
        }
        Ok(())
    }

    /// Adds the entries of a ConfigMap or Secret.
    fn add_entries(
        &mut self,
        files: &mut VolumeFiles,
        reference: &Reference<'a>,
        default: u32,
    ) -> Result<(), VolumeError> {
        let Reference { kind, name, items, optional } = *reference;
        let source = Source::find(kind, self.snapshot, &self.bound.reference.namespace, name, optional)?;
        let Some(items) = items.filter(|items| !items.is_empty()) else {
            for key in source.keys() {
                let content = self.value(source, key)?.unwrap_or_default();
                self.add_file(files, key, File { content, mode: default, owner: 0 })?;
            }
            return Ok(());
        };
        for item in items {
            match self.value(source, &item.key)? {
                Some(content) => {
                    let mode = item.mode.map_or(default, |given| mode(Some(given)));
                    self.add_file(files, &item.path, File { content, mode, owner: 0 })?;
                }
                None if optional == Some(true) => {}
                None => return Err(VolumeError::KeyNotFound { key: item.key.clone() }),
            }
        }
        Ok(())
    }

    /// Adds the files of the downward API: pod fields and container resources.
    fn add_fields(
        &mut self,
        files: &mut VolumeFiles,
        items: Option<&[DownwardAPIVolumeFile]>,
        default: u32,
    ) -> Result<(), VolumeError> {
        for item in items.into_iter().flatten() {
            self.check_limits()?;
            let text = match (&item.field_ref, &item.resource_field_ref) {
                (Some(field), _) => env::field(self.bound, self.location, &field.field_path)?,
                (None, Some(resource)) => env::resource(self.bound, self.location, None, resource)?,
                (None, None) => return Err(VolumeError::DownwardApiWithoutSource { path: item.path.clone() }),
            };
            let mode = item.mode.map_or(default, |given| mode(Some(given)));
            self.add_file(files, &item.path, File { content: Bytes::from(text), mode, owner: 0 })?;
        }
        Ok(())
    }

    fn value(&mut self, source: Source<'a>, key: &'a str) -> Result<Option<Bytes>, VolumeError> {
        self.check_limits()?;
        let identity = (source.kind, source.name, key);
        if let Some(known) = self.values.get(&identity) {
            return Ok(Some(known.clone()));
        }
        let Some(value) = source.value(key)? else { return Ok(None) };
        Ok(Some(self.values.entry(identity).or_insert(value.into_owned().into()).clone()))
    }

    fn add_file(&mut self, files: &mut VolumeFiles, path: &str, file: File) -> Result<(), VolumeError> {
        self.bytes += path.len() + file.content.len();
        self.entries += path.split('/').count();
        self.check_limits()?;
        files.insert(validate_path(path)?, file);
        Ok(())
    }

    /// Once this has failed, no further value is read for any of the pod's volumes.
    const fn check_limits(&self) -> Result<(), VolumeError> {
        if self.bytes > MAX_POD_BYTES || self.entries > MAX_POD_ENTRIES {
            return Err(VolumeError::FilesTooLarge);
        }
        Ok(())
    }
}

/// Checks that a path stays inside the volume and avoids its reserved entries, such as `..data`.
pub(super) fn validate_path(path: &str) -> Result<String, VolumeError> {
    let good = !path.is_empty()
        && !path.starts_with('/')
        && path.split('/').all(|part| !part.starts_with("..") && !part.is_empty());
    if good { Ok(path.to_owned()) } else { Err(VolumeError::InvalidPath { path: path.to_owned() }) }
}
