//! A resolved mount, and the storage behind it.

use std::{collections::BTreeMap, path::PathBuf, rc::Rc};

use quorate_objects::pod::container_options::FileOwner;

use crate::{cluster::ClaimRole, node::Node, project::ClaimOrigin};

/// A file, or the files of a directory.
#[derive(Debug)]
pub(super) struct Content {
    /// The name of the file, directory, config or secret.
    pub(super) name: String,
    pub(super) is_directory: bool,
    /// The owner of a single file. Without one, it belongs to root.
    pub(super) owner: Option<FileOwner>,
    /// The contents and mode of each file, by its relative path.
    pub(super) files: BTreeMap<String, (Vec<u8>, u32)>,
}

impl Content {
    pub(super) fn size(&self) -> usize {
        self.files.values().map(|(data, _)| data.len()).sum()
    }
}

/// The storage behind a mount.
#[derive(Debug, Clone)]
pub(super) enum Source<'a> {
    Claim(Claim<'a>),
    /// An anonymous volume of several pods, which ends with each of them.
    PerPod(String),
    /// A volume of a global service.
    PerNode {
        name: String,
        path: String,
    },
    /// A path on a node. Only a relative path has its `node` decided together with its kind.
    Host {
        path: String,
        node: Option<String>,
    },
    /// A tmpfs with an optional size limit.
    Memory {
        size: Option<String>,
        no_exec: bool,
    },
    /// Files of the project.
    Files(Rc<Content>),
    /// The only key of a ConfigMap or Secret that exists in the namespace.
    ExternalFile {
        is_secret: bool,
        name: String,
        key: &'a str,
        mode: u32,
    },
}

#[derive(Debug, Clone)]
pub(super) struct Claim<'a> {
    pub(super) name: String,
    pub(super) origin: ClaimOrigin,
    /// `None` if the project does not create the claim.
    pub(super) role: Option<ClaimRole>,
    /// The volume's name or path in the file.
    pub(super) description: String,
    pub(super) definition: &'a Node,
    pub(super) nfs: Option<Nfs<'a>>,
    /// The size of a volume with `driver: replicated`, as a quantity.
    pub(super) replicated_size: Option<String>,
}

/// An NFS export.
#[derive(Debug, Clone)]
pub(super) struct Nfs<'a> {
    pub(super) server: &'a str,
    pub(super) path: &'a str,
    pub(super) options: Vec<&'a str>,
}

#[derive(Debug, Clone)]
pub(super) struct Mount<'a> {
    pub(super) source: Source<'a>,
    /// The absolute path in the container.
    pub(super) target: String,
    pub(super) options: MountOptions,
    pub(super) node: &'a Node,
}

#[derive(Debug, Clone, Default)]
pub(super) struct MountOptions {
    pub(super) is_read_only: bool,
    /// Whether the file says `rw`, although that is the default.
    pub(super) insists_on_writing: bool,
    /// Whether a new volume stays empty instead of receiving the image's files.
    pub(super) skips_copy: bool,
    /// Whether the source is known to be a single file.
    pub(super) is_file: bool,
    /// The path on this machine, if the mount is the read-only copy of a bind mount.
    pub(super) copied_from: Option<PathBuf>,
    pub(super) sub_path: Option<String>,
    pub(super) propagation: Option<&'static str>,
}
