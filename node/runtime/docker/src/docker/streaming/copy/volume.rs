//! The extended attributes of the volumes that are filled and exported through a stopped container.
//!
//! The engine's archives have no attribute but a program's capabilities, so a volume is read from its directory
//! on the host. The engine sets every attribute of an upload as root, so that is filtered first.

use std::{
    fs::File,
    io::{self, Read, Write},
    path::{Path, PathBuf},
};

use bollard::models::ContainerInspectResponse;
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream::BoxStream};
use quorate_runtime::{
    RuntimeError,
    host::{blocking, copy::path_error, upload_stream},
};
use quorate_tar::{
    Dialect, Reader, Writer, acl, as_path,
    attributes::{is_settable_by_pod, is_unsupported},
    pack::Source,
    root::Root,
};
use tokio_util::io::{StreamReader, SyncIoBridge};

/// The files and directories of the host that a container mounts.
pub(super) struct BindMounts(Vec<BindMount>);

struct BindMount {
    source: PathBuf,
    destination: String,
}

impl BindMounts {
    pub(super) fn of(container: &ContainerInspectResponse) -> Self {
        let binds = container.mounts.iter().flatten().filter(|mount| mount.typ.as_deref() == Some("bind"));
        let mounts = binds.filter_map(|mount| {
            Some(BindMount { source: PathBuf::from(mount.source.as_deref()?), destination: mount.destination.clone()? })
        });
        Self(mounts.collect())
    }

    /// Returns the innermost mount that has a path of the container.
    fn containing(&self, path: &Path) -> Option<&BindMount> {
        let outer = self.0.iter().filter(|mount| path.starts_with(&mount.destination));
        outer.max_by_key(|mount| mount.destination.len())
    }

    /// Returns a mount's directory on the host and the rest of `path`, if all its files are in that directory.
    fn locate<'a>(&self, path: &'a str) -> Option<(&Path, &'a str)> {
        let mount = self.containing(Path::new(path))?;
        let is_below = |other: &BindMount| {
            other.destination != mount.destination && Path::new(&other.destination).starts_with(path)
        };
        if self.0.iter().any(is_below) {
            return None;
        }
        // The archive of the mount point itself has its name, which the host's directory lacks.
        let rest = path.strip_prefix(mount.destination.as_str()).filter(|rest| !rest.trim_matches('/').is_empty())?;
        Some((mount.source.as_path(), rest))
    }

    /// Returns an archive of an absolute path with all attributes, or `None` if only the engine can read it.
    pub(super) async fn download(
        self,
        path: &str,
    ) -> Result<Option<BoxStream<'static, Result<Bytes, RuntimeError>>>, RuntimeError> {
        let path = path.to_owned();
        let source = blocking(move || {
            let Some((directory, rest)) = self.locate(&path).filter(|(source, _)| source.is_dir()) else {
                return Ok(None);
            };
            let found = File::open(directory).and_then(|opened| Source::find(&Root::new(opened.into()), rest));
            found.map(Some).map_err(|error| path_error(&path, &error))
        });
        let Some(source) = source.await? else { return Ok(None) };
        let archive = upload_stream::produce(move |output| source.pack_volume(output));
        Ok(Some(archive.map_err(|error| RuntimeError::Rejected(format!("failed to read {error}"))).boxed()))
    }

    /// Returns an upload to the absolute `directory` with only the attributes that a pod could set there.
    pub(super) fn restrict_upload(
        self,
        directory: &str,
        archive: BoxStream<'static, io::Result<Bytes>>,
        is_remapped: bool,
    ) -> BoxStream<'static, io::Result<Bytes>> {
        let directory = PathBuf::from(directory);
        let input = SyncIoBridge::new(StreamReader::new(archive));
        upload_stream::produce(move |output| self.restrict(&directory, input, output, is_remapped))
    }

    fn restrict(&self, directory: &Path, from: impl Read, to: impl Write, is_remapped: bool) -> io::Result<()> {
        let mut reader = Reader::new(from, Dialect::Gnu);
        let mut writer = Writer::new(to);
        while let Some(mut entry) = reader.next_entry()? {
            let mount = self.containing(&directory.join(as_path(&entry.path)));
            entry.metadata.attributes.retain(|attribute| {
                let name = attribute.name.as_slice();
                // The engine does not translate the IDs in an ACL, which would name users of the host.
                let has_foreign_ids = is_remapped && matches!(name, acl::ACCESS | acl::DEFAULT);
                if has_foreign_ids || !is_settable_by_pod(name, &entry.kind) {
                    return false;
                }
                // Some engines fail if the file system cannot store an attribute.
                mount.is_none_or(|mount| !is_unsupported(&mount.source, name))
            });
            writer.append(&entry, &mut reader)?;
        }
        reader.drain()?;
        writer.finish().map(drop)
    }
}

#[cfg(test)]
mod tests {
    use quorate_tar::{Attribute, Entry, Kind};
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_path_inside_a_single_bind_mount_is_read_from_the_host() {
        let mounts = json!([
            {"Type": "bind", "Source": "/host/a", "Destination": "/a"},
            {"Type": "bind", "Source": "/host/b", "Destination": "/b"},
            {"Type": "bind", "Source": "/host/c", "Destination": "/b/c"},
            {"Type": "volume", "Source": "/engine/d", "Destination": "/d"},
        ]);
        let mounts = BindMounts::of(&serde_json::from_value(json!({"Mounts": mounts})).unwrap());
        for (path, expected) in [
            ("/a/.", Some(("/host/a", "/."))),
            ("/b/c/file", Some(("/host/c", "/file"))),
            ("/b/file", Some(("/host/b", "/file"))),
            ("/a", None),
            ("/ab/.", None),
            ("/b/.", None),
            ("/d/.", None),
        ] {
            assert_eq!(mounts.locate(path), expected.map(|(source, rest)| (Path::new(source), rest)), "{path}");
        }
    }

    #[test]
    fn engine_gets_only_the_attributes_that_a_pod_could_set() {
        let names = ["user.note", "system.posix_acl_default", "trusted.overlay.opaque", "security.selinux"];
        let mut entry = Entry::new("volume/", Kind::Directory, 0o755);
        entry.metadata.attributes = names.map(|name| Attribute { name: name.into(), value: b"y".to_vec() }).to_vec();
        let mut writer = Writer::new(Vec::new());
        writer.append(&entry, io::empty()).unwrap();
        let upload = writer.finish().unwrap();
        for (is_remapped, kept) in [(false, 2), (true, 1)] {
            let mut restricted = Vec::new();
            BindMounts(Vec::new()).restrict(Path::new("/"), upload.as_slice(), &mut restricted, is_remapped).unwrap();
            let passed = Reader::new(restricted.as_slice(), Dialect::Go).next_entry().unwrap().unwrap();
            assert_eq!(passed.metadata.attributes, entry.metadata.attributes[..kept]);
        }
    }
}
