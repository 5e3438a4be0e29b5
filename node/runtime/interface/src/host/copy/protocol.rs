//! What the daemon tells the process of a copy. Both are the same program, so nothing here is versioned.

use std::path::PathBuf;

use quorate_tar::root::{IdMap, IdRange};
use serde::{Deserialize, Serialize};

use super::identity::Identity;

/// The exit code for a path that does not exist. The message of every failure is on the standard error.
pub(super) const NOT_FOUND_CODE: i32 = 3;
/// The size of the pieces in which an archive is sent.
pub(super) const BUFFER: usize = 128 << 10;

/// The first line on the socket, in JSON.
#[derive(Serialize, Deserialize)]
pub(super) struct Request {
    pub(super) direction: Direction,
    /// Absolute in the container.
    pub(super) path: String,
    /// The daemon's descriptor of the container's root.
    pub(super) root: PathBuf,
    pub(super) identity: Identity,
    /// The directories of the cgroups to join.
    pub(super) cgroups: Vec<PathBuf>,
    /// The daemon's descriptor of the user namespace to join.
    pub(super) user_namespace: Option<PathBuf>,
    /// The IDs of a stopped container's user namespace, which may no longer exist.
    pub(super) id_map: Option<HostIds>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) enum Direction {
    Download,
    Upload,
}

/// The serializable form of an [`IdMap`].
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct HostIds {
    first_user: u32,
    user_count: u32,
    first_group: u32,
    group_count: u32,
}

impl From<IdMap> for HostIds {
    fn from(IdMap { users, groups }: IdMap) -> Self {
        Self { first_user: users.first, user_count: users.count, first_group: groups.first, group_count: groups.count }
    }
}

impl From<HostIds> for IdMap {
    fn from(ids: HostIds) -> Self {
        Self {
            users: IdRange { first: ids.first_user, count: ids.user_count },
            groups: IdRange { first: ids.first_group, count: ids.group_count },
        }
    }
}
