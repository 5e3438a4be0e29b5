//! The user, groups and capabilities with which a copy acts.

use std::io;

use nix::unistd::{Gid, Uid, setgroups, setresgid, setresuid};
use quorate_tar::root::IdMap;
use rustix::thread::{CapabilitySet, CapabilitySets, capabilities, set_capabilities};
use serde::{Deserialize, Serialize};

/// What it takes to give files to other users and to go on working with them.
const OWNERSHIP: CapabilitySet = CapabilitySet::CHOWN.union(CapabilitySet::FOWNER).union(CapabilitySet::DAC_OVERRIDE);

/// The identity that a command gets in a container. Its main process may have changed to another one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The user ID in the container.
    pub uid: u32,
    /// The primary group.
    pub gid: u32,
    /// The supplementary groups.
    pub groups: Vec<u32>,
    /// The container's capabilities, by names such as `CAP_CHOWN`. As in a command, only root has them.
    pub capabilities: Vec<String>,
}

impl Identity {
    fn effective_capabilities(&self) -> CapabilitySet {
        if self.uid != 0 {
            return CapabilitySet::empty();
        }
        self.capabilities.iter().filter_map(|name| CapabilitySet::from_name(name.strip_prefix("CAP_")?)).collect()
    }

    /// Returns the user and group of uploaded files, or `None` if they keep those in the archive.
    pub(super) fn owner(&self) -> Option<(u32, u32)> {
        let keeps_owners = self.gid == 0 && self.effective_capabilities().contains(OWNERSHIP);
        (!keeps_owners).then_some((self.uid, self.gid))
    }

    /// Translates the identity to the host's IDs. It loses its capabilities, which outside their user
    /// namespace would apply to more files.
    pub(super) fn on_host(&self, map: IdMap) -> Option<Self> {
        Some(Self {
            uid: map.users.to_host(self.uid)?,
            gid: map.groups.to_host(self.gid)?,
            groups: self.groups.iter().map(|group| map.groups.to_host(*group)).collect::<Option<_>>()?,
            capabilities: Vec::new(),
        })
    }

    /// Gives this process the identity for good. It must have only one thread.
    pub(super) fn assume(&self) -> io::Result<()> {
        let groups: Vec<Gid> = self.groups.iter().copied().map(Gid::from_raw).collect();
        let (uid, gid) = (Uid::from_raw(self.uid), Gid::from_raw(self.gid));
        setgroups(&groups)?;
        setresgid(gid, gid, gid)?;
        setresuid(uid, uid, uid)?;
        // A node that is itself a container may lack some.
        let kept = self.effective_capabilities() & capabilities(None)?.permitted;
        let sets = CapabilitySets { effective: kept, permitted: kept, inheritable: CapabilitySet::empty() };
        Ok(set_capabilities(None, sets)?)
    }
}

#[cfg(test)]
mod tests {
    use quorate_tar::root::IdRange;

    use super::*;

    fn identity(uid: u32, gid: u32, capabilities: &[&str]) -> Identity {
        let capabilities = capabilities.iter().map(|name| (*name).to_owned()).collect();
        Identity { uid, gid, groups: vec![7], capabilities }
    }

    #[test]
    fn only_root_with_its_capabilities_keeps_the_owners_of_an_archive() {
        let all = ["CAP_CHOWN", "CAP_FOWNER", "CAP_DAC_OVERRIDE"];
        assert_eq!(identity(0, 0, &all).owner(), None);
        assert_eq!(identity(0, 0, &all[1..]).owner(), Some((0, 0)));
        assert_eq!(identity(0, 50, &all).owner(), Some((0, 50)));
        assert_eq!(identity(1000, 0, &all).owner(), Some((1000, 0)));
    }

    #[test]
    fn identity_on_the_host_has_mapped_ids_and_no_capabilities() {
        let map = IdMap { users: IdRange { first: 100, count: 10 }, groups: IdRange { first: 200, count: 10 } };
        let expected = Identity { uid: 100, gid: 201, groups: vec![207], capabilities: Vec::new() };
        assert_eq!(identity(0, 1, &["CAP_CHOWN"]).on_host(map), Some(expected));
        assert_eq!(identity(10, 1, &[]).on_host(map), None);
    }
}
