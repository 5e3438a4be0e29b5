//! The engine's use of user namespaces: rootless mode and `userns-remap`.

use std::path::Path;

use bollard::models::SystemInfo;
use quorate_runtime::{RuntimeError, host::volume::fs_group::RemappedRoot};

use super::engine_description;

/// Size of the full UID range, which appears in `uid_map` outside a user namespace.
const FULL_ID_RANGE: &str = "4294967295";

/// Rejects a rootless engine unless this node also runs in a user namespace, and thus alongside it.
/// `users` is the node's `uid_map`.
pub(super) fn reject_rootless(engine: &SystemInfo, socket: &Path, users: &str) -> Result<(), RuntimeError> {
    if !has_option(engine, "name=rootless") || !users.contains(FULL_ID_RANGE) {
        return Ok(());
    }
    let because = "a rootless engine cannot use the node's volumes and its containers are unreachable; run it as root";
    Err(RuntimeError::Host {
        what: format!("{} cannot run pods", engine_description(socket)),
        because: because.to_owned(),
    })
}

fn has_option(engine: &SystemInfo, expected: &str) -> bool {
    engine.security_options.iter().flatten().any(|option| option == expected)
}

/// Reads the host IDs of the containers' root from the name of the engine's root directory, such as
/// `/var/lib/docker/100000.100000`.
pub(super) fn remapped_root(engine: &SystemInfo) -> RemappedRoot {
    let name = engine.docker_root_dir.as_deref().and_then(|dir| dir.rsplit('/').next());
    let ids = || {
        let (user, group) = name?.split_once('.')?;
        Some(RemappedRoot::new(user.parse().ok()?, group.parse().ok()?))
    };
    ids().filter(|_| has_option(engine, "name=userns")).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap, fs, os::unix::fs::MetadataExt as _, path::PathBuf};

    use quorate_runtime::{File, FsGroup, Volume, VolumeSource, host::volume};

    use super::*;

    #[test]
    fn rootless_engine_is_rejected_outside_user_namespace() {
        let engine = |option: &str| SystemInfo { security_options: Some(vec![option.into()]), ..SystemInfo::default() };
        let socket = Path::new("/run/user/1000/docker.sock");
        let (machine, confined) = ("         0          0 4294967295\n", "0 1000 1\n1 100000 65536\n");
        let refused = reject_rootless(&engine("name=rootless"), socket, machine).unwrap_err().to_string();
        assert_eq!(
            refused,
            "the Docker Engine at /run/user/1000/docker.sock cannot run pods: a rootless engine cannot use the \
             node's volumes and its containers are unreachable; run it as root"
        );
        assert_eq!(reject_rootless(&engine("name=rootless"), socket, confined), Ok(()));
        assert_eq!(reject_rootless(&engine("name=userns"), socket, machine), Ok(()));
    }

    #[test]
    fn root_userns_remap_shifts_volume_owner_and_group() {
        let dir = tempfile::tempdir().unwrap();
        let engine = |option: &str| SystemInfo {
            docker_root_dir: Some("/var/lib/docker/100000.200000".into()),
            security_options: Some(vec!["name=seccomp,profile=default".into(), option.into()]),
            ..SystemInfo::default()
        };
        let root = remapped_root(&engine("name=userns"));
        let secret = VolumeSource::Files {
            files: [("key".to_owned(), File { content: "".into(), mode: 0o400, owner: 0 })].into(),
            secret: true,
        };
        let [memory, disk] = [true, false].map(|memory| VolumeSource::Empty { memory, size: None, no_exec: false });
        let kept = VolumeSource::Persistent { volume: "kept".into() };
        let sources = [("secret", secret), ("memory", memory), ("disk", disk), ("kept", kept)];
        for (group, expected) in [(None, 200_000), (Some(FsGroup { id: 4321, always: true }), 204_321)] {
            let volumes =
                sources.clone().map(|(name, source)| root.remap_volume(&Volume { name: name.into(), source, group }));
            let uid = format!("uid-{expected}");
            let result = volume::mount(dir.path(), &uid, &volumes, root).unwrap();
            let owners = |path: PathBuf| {
                let metadata = fs::metadata(path).unwrap();
                (metadata.uid(), metadata.gid())
            };
            assert_eq!(owners(Path::new(&result["secret"]).join("key")), (100_000, expected));
            for name in ["memory", "disk", "kept"] {
                assert_eq!(owners(PathBuf::from(&result[name])), (100_000, expected), "{name}");
            }
            volume::unmount(dir.path(), &uid).unwrap();
        }
        let source = VolumeSource::Files { files: BTreeMap::new(), secret: false };
        let plain = Volume { name: "data".into(), source, group: Some(FsGroup { id: 1, always: true }) };
        assert_eq!(
            remapped_root(&engine("name=cgroupns")).remap_volume(&plain),
            plain,
            "IDs should not be shifted without userns-remap"
        );
    }
}
