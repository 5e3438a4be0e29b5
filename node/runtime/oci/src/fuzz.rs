//! The fuzz target for the account files of images, seccomp profiles and device rules.

use crate::{
    Accounts, Architecture, CapabilitySet, CgroupVersion, DeviceRule, Host, KernelVersion, LocalhostProfile, Seccomp,
    UserRequest,
};

/// The character between the user, `/etc/passwd` and `/etc/group` of an input.
const SEPARATOR: char = '|';

/// Gives the input to each parser.
///
/// # Panics
/// If a user gets an invalid ID or another one than it asked for, a converted profile changes when it is
/// converted again, or a device rule has stray text.
pub fn target(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    resolve_user(&text);
    if let Some(converted) = convert_profile(bytes) {
        let is_parsable = converted.len() <= LocalhostProfile::MAX_BYTES;
        assert!(!is_parsable || convert_profile(&converted).as_ref() == Some(&converted));
    }
    if text.parse::<DeviceRule>().is_ok() {
        assert!(text.chars().all(|character| "abc rwm*:+0123456789".contains(character)), "{text:?}");
    }
}

fn resolve_user(text: &str) {
    let mut parts = text.splitn(3, SEPARATOR);
    let request = UserRequest { user: parts.next().unwrap_or_default(), ..UserRequest::default() };
    let passwd = parts.next().unwrap_or_default().to_owned();
    let group = parts.next().unwrap_or_default().to_owned();
    let Ok(user) = (Accounts { passwd, group }).resolve(&request) else {
        return;
    };
    assert!(user.has_valid_ids() && user.groups.contains(&user.gid), "{user:?}");
    if let Some(Ok(uid)) = request.user.split(':').next().map(str::parse::<u32>) {
        assert_eq!(user.uid, uid);
    }
}

fn convert_profile(json: &[u8]) -> Option<Vec<u8>> {
    let profile = Seccomp::Localhost(LocalhostProfile::parse(json).ok()?);
    let host = host();
    serde_json::to_vec(&profile.resolve(host.capabilities, &host)).ok()
}

/// Returns a host with all capabilities and no security module.
pub(crate) fn host() -> Host {
    Host {
        architecture: Architecture::Amd64,
        kernel: KernelVersion { major: 6, minor: 1 },
        capabilities: CapabilitySet::from_mask(u64::MAX),
        cgroup_version: CgroupVersion::V2,
        has_swap_accounting: true,
        min_oom_score: -1000,
        apparmor_profiles: None,
        devices: Vec::new(),
    }
}

/// Returns inputs for [`target`].
#[must_use]
pub fn seeds() -> Vec<Vec<u8>> {
    let seeds = [
        "web|root:x:0:0::/root:\nweb:x:100:101::/srv:\n|staff:x:50:db,web\n",
        "1000:staff|1000:x:0:0:::\n|staff:x:2147483647:\n",
        "c 189:* rwm",
        r#"{"defaultAction":"SCMP_ACT_ERRNO","archMap":[{"architecture":"SCMP_ARCH_X86_64"}],"syscalls":[
        {"name":"read","action":"SCMP_ACT_ALLOW","args":[{"index":1,"value":2,"op":"SCMP_CMP_EQ"}],
        "includes":{"minKernel":"5.1","caps":["CAP_BPF"]},"excludes":{"arches":["arm64"]}}]}"#,
    ];
    seeds.map(|seed| seed.as_bytes().to_vec()).to_vec()
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, sample::Index, test_runner::RngSeed};

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: 2000,
            rng_seed: RngSeed::Fixed(1),
            failure_persistence: None,
            ..ProptestConfig::default()
        })]

        #[test]
        fn parsers_keep_their_invariants_on_mutated_seeds(
            mut input in prop::sample::select(super::seeds()),
            edits in prop::collection::vec((any::<Index>(), prop::sample::select(b"019:-+,* \n\0\xffa".to_vec())), 0..4),
        ) {
            for (position, byte) in edits {
                *position.get_mut(&mut input) = byte;
            }
            super::target(&input);
        }
    }
}
