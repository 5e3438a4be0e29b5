//! What becomes of things that are mounted below a container's mounts: how far down a read-only one is read-only, and who sees what is mounted
//! there later.
//!
//! Other file systems may be mounted below a path of the node, and a container sees these, too. Kubernetes leaves them writable unless the pod
//! says otherwise. So do engines before version 1.44 of their API; from then on they make them read-only where they can, unless they are told.
//!
//! Invariant: whatever the engine, a container writes below a read-only mount only if its pod lets it, or is not made.

use bollard::{
    ClientVersion,
    models::{ContainerCreateBody, MountBindOptions, MountBindOptionsPropagationEnum},
};

use crate::runtime::{Mount, Propagation, Recursive, RuntimeError};

/// The first version in which an engine can be told.
const TOLD: usize = 44;

/// What is said of a mount; nothing of one that an engine makes so by itself.
pub(crate) fn asked(mount: &Mount) -> Option<MountBindOptions> {
    let propagation = match mount.propagation {
        Propagation::None => None,
        Propagation::HostToContainer => Some(MountBindOptionsPropagationEnum::RSLAVE),
        Propagation::Bidirectional => Some(MountBindOptionsPropagationEnum::RSHARED),
    };
    let options = MountBindOptions { propagation, ..MountBindOptions::default() };
    match mount.recursive {
        Recursive::Disabled if mount.read_only => {
            Some(MountBindOptions { read_only_non_recursive: Some(true), ..options })
        }
        Recursive::Disabled => propagation.map(|_| options),
        // An engine does what it can by itself.
        Recursive::IfPossible => Some(options),
        Recursive::Enabled => Some(MountBindOptions { read_only_force_recursive: Some(true), ..options }),
    }
}

/// Says of read-only mounts that devices bring that they are not meant to be so further down, and of all of them no more than the engine
/// understands.
///
/// # Errors
/// If a pod asks for what the engine cannot do.
pub(crate) fn settle(body: &mut ContainerCreateBody, version: ClientVersion) -> Result<(), RuntimeError> {
    let mounts = body.host_config.iter_mut().flat_map(|host| host.mounts.iter_mut().flatten());
    for mount in mounts.filter(|mount| mount.read_only == Some(true)) {
        let flat = || MountBindOptions { read_only_non_recursive: Some(true), ..MountBindOptions::default() };
        let MountBindOptions { propagation, read_only_force_recursive, .. } =
            *mount.bind_options.get_or_insert_with(flat);
        if version.minor_version >= TOLD {
            continue;
        }
        if read_only_force_recursive == Some(true) {
            let target = mount.target.as_deref().unwrap_or_default();
            return Err(RuntimeError::Refused(format!(
                "what is mounted below {target} cannot be made read-only (`recursiveReadOnly: Enabled`): that takes Docker 25 or newer"
            )));
        }
        mount.bind_options = propagation.map(|_| MountBindOptions { propagation, ..MountBindOptions::default() });
    }
    Ok(())
}
