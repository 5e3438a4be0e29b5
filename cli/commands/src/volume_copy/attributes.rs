//! The extended attributes and ACLs that an import or an export keeps, and the warning about the others.
//!
//! Invariant: every attribute that is removed from an entry is part of the warning.
//! The node applies its own rules to an import, and does not rely on these.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use nix::unistd::{Group, User};
use quorate_proto::error::ApiError;
use quorate_tar::{
    Attribute, Entry, Kind, Metadata,
    acl::{self, Principal},
    attributes::{CAPABILITY, COMPLETE_MARKER, is_settable_by_pod},
};

/// Maximum number of attributes that the warning names for one cause.
const MAX_NAMES: usize = 4;

/// Why a node does not send attributes.
const UNSUPPORTED_NODE: &str = "its node remaps user IDs";

/// Where the entries go.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Destination {
    Volume,
    Archive,
    #[cfg_attr(not(target_os = "linux"), expect(dead_code, reason = "only Linux exports to a directory"))]
    Directory,
}

/// What decides whether a node can store an attribute.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct StorageKind {
    namespace: Vec<u8>,
    is_empty: bool,
    needs_escape: bool,
}

/// An imported attribute that is read back, and stands for all of its [`StorageKind`].
#[derive(Debug)]
pub(crate) struct Sample {
    /// The entry's path in the volume.
    pub(crate) path: PathBuf,
    name: Vec<u8>,
}

/// The attributes that were lost for one cause.
#[derive(Debug)]
struct Loss {
    first_path: PathBuf,
    /// At most one more than [`MAX_NAMES`].
    names: BTreeSet<String>,
}

/// The state of one copy.
#[derive(Debug)]
pub(crate) struct AttributeFilter {
    destination: Destination,
    /// Whether a node has said that it sends all attributes.
    is_source_complete: bool,
    /// The directories that have a default ACL.
    with_default_acl: BTreeSet<PathBuf>,
    samples: BTreeMap<StorageKind, Sample>,
    /// By cause.
    losses: BTreeMap<String, Loss>,
}

impl AttributeFilter {
    pub(crate) const fn new(destination: Destination) -> Self {
        Self {
            destination,
            is_source_complete: false,
            with_default_acl: BTreeSet::new(),
            samples: BTreeMap::new(),
            losses: BTreeMap::new(),
        }
    }

    /// Gives an entry the attributes for the destination. `path` is relative to the volume's root.
    pub(crate) fn apply(&mut self, path: &Path, entry: &mut Entry) {
        acl::convert_text(&mut entry.metadata, |principal| self.look_up(path, principal));
        for attribute in std::mem::take(&mut entry.metadata.attributes) {
            if attribute.name == COMPLETE_MARKER {
                self.is_source_complete = true;
            } else if let Some(cause) = self.refusal(&attribute.name, &entry.kind) {
                self.record_loss(path, &attribute.name, cause);
            } else {
                entry.metadata.attributes.push(attribute);
            }
        }
        // The file of a hard link has its attributes from the first entry.
        if self.destination == Destination::Volume && !matches!(entry.kind, Kind::HardLink { .. }) {
            self.take_samples_of(path, &entry.metadata);
            self.prevent_inheritance(path, entry);
        }
    }

    /// Returns the ID that a name in an ACL has on this machine, which is the one that `tar` would take.
    fn look_up(&mut self, path: &Path, principal: Principal<'_>) -> Option<u32> {
        let (name, found) = match principal {
            Principal::User(name) => (name, User::from_name(name).map(|user| user.map(|user| user.uid.as_raw()))),
            Principal::Group(name) => (name, Group::from_name(name).map(|group| group.map(|group| group.gid.as_raw()))),
        };
        let cause = match found {
            Ok(Some(id)) => return Some(id),
            Ok(None) => "an ACL names a user or group that this machine does not have".to_owned(),
            Err(error) => format!("failed to look up a name in an ACL: {error}"),
        };
        self.record_loss(path, name.as_bytes(), &cause);
        None
    }

    fn refusal(&self, name: &[u8], kind: &Kind) -> Option<&'static str> {
        let is_settable = is_settable_by_pod(name, kind);
        match self.destination {
            Destination::Volume if !is_settable => Some("a pod could not set them"),
            // A volume must not grant capabilities or labels on this machine.
            Destination::Directory if !is_settable || name == CAPABILITY.as_bytes() => {
                Some("only an export to an archive keeps them")
            }
            _ => None,
        }
    }

    fn take_samples_of(&mut self, path: &Path, metadata: &Metadata) {
        for Attribute { name, value } in &metadata.attributes {
            let kind = StorageKind {
                namespace: name.iter().copied().take_while(|byte| *byte != b'.').collect(),
                is_empty: value.is_empty(),
                needs_escape: name.contains(&b'=') || name.contains(&b'%'),
            };
            // A request can name only a path that is text.
            if self.samples.get(&kind).is_none_or(|sample| sample.path.to_str().is_none()) {
                self.samples.insert(kind, Sample { path: path.to_owned(), name: name.clone() });
            }
        }
    }

    /// Removes the ACLs that an entry would inherit on extraction, and that it did not have at the source.
    fn prevent_inheritance(&mut self, path: &Path, entry: &mut Entry) {
        if entry.metadata.attribute(acl::DEFAULT).is_some() {
            self.with_default_acl.insert(path.to_owned());
        }
        if !path.parent().is_some_and(|parent| self.with_default_acl.contains(parent)) {
            return;
        }
        for name in [acl::ACCESS, acl::DEFAULT] {
            if is_settable_by_pod(name, &entry.kind) && entry.metadata.attribute(name).is_none() {
                entry.metadata.attributes.push(Attribute { name: name.to_vec(), value: acl::EMPTY.to_vec() });
            }
        }
    }

    /// Returns the attributes to read back after an import, because the node reports no loss.
    pub(crate) fn take_samples(&mut self) -> Vec<Sample> {
        std::mem::take(&mut self.samples).into_values().collect()
    }

    /// Compares a sample with what the node has answered for its path.
    pub(crate) fn check_sample(&mut self, sample: &Sample, stored: Result<Metadata, ApiError>) {
        let cause = match stored {
            Ok(stored) if stored.attribute(&sample.name).is_some() => return,
            Ok(stored) if stored.attribute(COMPLETE_MARKER).is_some() => {
                "the volume's file system or runtime does not store these, nor others of their kind".to_owned()
            }
            Ok(_) => format!("the volume may lack these and others, because {UNSUPPORTED_NODE}"),
            Err(error) => format!("failed to check these in the volume: {}", error.because),
        };
        self.record_loss(&sample.path, &sample.name, &cause);
    }

    pub(crate) fn record_loss(&mut self, path: &Path, name: &[u8], cause: &str) {
        let new_loss = || Loss { first_path: path.to_owned(), names: BTreeSet::new() };
        let loss = self.losses.entry(cause.to_owned()).or_insert_with(new_loss);
        if loss.names.len() <= MAX_NAMES {
            loss.names.insert(String::from_utf8_lossy(name).into_owned());
        }
    }

    /// Returns the one warning about all that the copy has not kept.
    pub(crate) fn warning(&self) -> Option<String> {
        let mut parts = Vec::new();
        if self.destination != Destination::Volume && !self.is_source_complete {
            parts.push(format!("those of the volume cannot be read, because {UNSUPPORTED_NODE}"));
        }
        for (cause, Loss { first_path, names }) in &self.losses {
            let listed: Vec<&str> = names.iter().take(MAX_NAMES).map(String::as_str).collect();
            let more = if names.len() > MAX_NAMES { " and more" } else { "" };
            parts.push(format!("{}{more}, first on ./{}: {cause}", listed.join(", "), first_path.display()));
        }
        (!parts.is_empty()).then(|| format!("not all extended attributes and ACLs were kept: {}", parts.join("; ")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: Kind = Kind::File { size: 0 };

    fn entry(kind: Kind, attributes: &[(&str, &str)]) -> Entry {
        let mut entry = Entry::new("unused", kind, 0o750);
        for (name, value) in attributes {
            entry.metadata.attributes.push(Attribute { name: (*name).into(), value: (*value).into() });
        }
        entry
    }

    /// Returns the names that an entry has after the filter.
    fn kept(filter: &mut AttributeFilter, path: &str, mut entry: Entry) -> String {
        filter.apply(Path::new(path), &mut entry);
        let names: Vec<_> = entry.metadata.attributes.iter().map(|it| String::from_utf8_lossy(&it.name)).collect();
        names.join(" ")
    }

    #[test]
    fn each_destination_keeps_its_attributes_and_names_the_others() {
        let source = [("quorate.complete", "1"), ("user.a", "1"), ("security.capability", "1"), ("trusted.b", "1")];
        for (destination, expected, lost) in [
            (Destination::Archive, "user.a security.capability trusted.b", None),
            (
                Destination::Volume,
                "user.a security.capability",
                Some("trusted.b, first on ./a: a pod could not set them"),
            ),
            (
                Destination::Directory,
                "user.a",
                Some("security.capability, trusted.b, first on ./a: only an export to an archive keeps them"),
            ),
        ] {
            let mut filter = AttributeFilter::new(destination);
            for path in ["a", "b"] {
                assert_eq!(kept(&mut filter, path, entry(FILE, &source)), expected);
            }
            let warning = lost.map(|lost| format!("not all extended attributes and ACLs were kept: {lost}"));
            assert_eq!(filter.warning(), warning);
        }
    }

    #[test]
    fn export_warns_if_the_node_sends_no_attributes() {
        let mut filter = AttributeFilter::new(Destination::Archive);
        assert_eq!(kept(&mut filter, "", entry(Kind::Directory, &[])), "");
        assert!(filter.warning().unwrap().contains(UNSUPPORTED_NODE));
    }

    #[test]
    fn entries_do_not_inherit_an_imported_default_acl() {
        let mut filter = AttributeFilter::new(Destination::Volume);
        let text = "user::rwx,user:root:rwx,user:no-such-user:r--,group::r-x,mask::rwx,other::---";
        let root = entry(Kind::Directory, &[("SCHILY.acl.default", text)]);
        assert_eq!(kept(&mut filter, "", root), "system.posix_acl_default");
        for (path, kind, expected) in [
            ("file", FILE, "system.posix_acl_access"),
            ("hard", Kind::HardLink { target: b"file".to_vec() }, ""),
            ("soft", Kind::Symlink { target: b"file".to_vec() }, ""),
            ("sub", Kind::Directory, "system.posix_acl_access system.posix_acl_default"),
            ("sub/file", FILE, ""),
        ] {
            assert_eq!(kept(&mut filter, path, entry(kind, &[])), expected, "{path}");
        }
        assert!(filter.warning().unwrap().contains("kept: no-such-user, first on ./: "));
    }

    #[test]
    fn import_warns_about_a_sample_that_the_volume_lacks() {
        for (stored, expected) in [
            (entry(FILE, &[("quorate.complete", "1"), ("user.a", "1")]), None),
            (entry(FILE, &[("quorate.complete", "1")]), Some("does not store")),
            (entry(FILE, &[]), Some(UNSUPPORTED_NODE)),
        ] {
            let mut filter = AttributeFilter::new(Destination::Volume);
            for path in ["a", "b"] {
                assert_eq!(kept(&mut filter, path, entry(FILE, &[("user.a", "1")])), "user.a");
            }
            let samples = filter.take_samples();
            let [sample] = samples.as_slice() else { panic!("{samples:?}") };
            filter.check_sample(sample, Ok(stored.metadata));
            let warning = filter.warning();
            assert_eq!(warning.is_some(), expected.is_some(), "{warning:?}");
            assert!(warning.unwrap_or_default().contains(expected.unwrap_or_default()));
        }
    }
}
