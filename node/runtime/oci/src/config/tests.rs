use std::collections::BTreeSet;

use super::*;
use crate::{
    APPARMOR_PROFILE_NAME, AppArmor, Architecture, CapabilitySet, Device, DeviceKind, DeviceNode, DeviceRule,
    KernelVersion, LocalhostProfile, Mount, MountAccess, MountSource, Namespace, Propagation, Seccomp, Ulimit,
    fuzz::host,
};

type Change = fn(&mut Container, &mut Host);

fn build(change: impl FnOnce(&mut Container, &mut Host)) -> Result<Value, ConfigError> {
    let mut container =
        Container { root: "/root".to_owned(), cgroup_path: "/pod/a".to_owned(), ..Container::default() };
    container.process.args = strings("sh");
    let mut host = host();
    change(&mut container, &mut host);
    Config::new(&container, &host).map(|config| json!(config))
}

fn strings(words: &str) -> Vec<String> {
    words.split_whitespace().map(str::to_owned).collect()
}

fn bind(target: &str, access: MountAccess, propagation: Propagation) -> Mount {
    Mount {
        source: MountSource::Bind {
            path: "/volume".to_owned(),
            propagation,
            restrictions: crate::MountRestrictions::default(),
        },
        target: target.to_owned(),
        access,
    }
}

fn user_namespace() -> crate::UserNamespace {
    crate::UserNamespace { path: "/proc/7/fd/3".to_owned(), first_host_id: 1 << 30, size: 65_536 }
}

fn volume(target: &str) -> Mount {
    bind(target, MountAccess::ReadWrite, Propagation::None)
}

fn column<'a>(list: &'a Value, field: &str) -> Vec<&'a str> {
    list.as_array().unwrap().iter().map(|entry| entry[field].as_str().unwrap()).collect()
}

#[test]
fn requests_that_cannot_be_honoured_are_refused() {
    let cases: &[(Change, &str)] = &[
        (|container, _| container.process.args.clear(), "no command"),
        (|container, _| container.process.args.push("a\0b".to_owned()), "NUL"),
        (|container, _| container.process.env.push(("A=B".to_owned(), String::new())), "environment variable"),
        (|container, _| container.process.user.uid = u32::MAX, "at most 2147483647"),
        (|container, _| container.process.working_dir = Some("srv".to_owned()), "absolute"),
        (|container, _| container.cgroup_path = "/a/..".to_owned(), "below /"),
        (|container, _| container.annotations = [("run.oci.handler".to_owned(), String::new())].into(), "instruction"),
        (
            |container, _| {
                container.namespaces.user = Some(user_namespace());
                container.process.user.groups = [65_536].into();
            },
            "below 65536",
        ),
        (
            |container, _| {
                container.namespaces.user = Some(user_namespace());
                container.namespaces.pid = Namespace::Host;
            },
            "cannot be combined",
        ),
        (|container, _| container.oom_score = 1001, "between"),
        (|container, _| container.resources.memory = Some(0), "positive"),
        (|container, _| container.capabilities.drop = strings("NET_RAWW"), "capabilities(7)"),
        (|container, _| container.apparmor = AppArmor::RuntimeDefault, "not enabled"),
        (|_, host| host.apparmor_profiles = Some(BTreeSet::new()), "not loaded"),
        (|container, _| container.mounts = vec![volume("/a/../proc/sys")], "outside /proc"),
        (|container, _| container.mounts = vec![volume("/a"), volume("/a/")], "unique"),
        (|container, _| container.sysctls = [("vm.swappiness".to_owned(), "1".to_owned())].into(), "namespace"),
        (|container, _| container.sysctls = [("net./../vm".to_owned(), "1".to_owned())].into(), "dotted"),
        (|container, _| container.process.ulimits = [("core".to_owned(), Ulimit { soft: 2, hard: 1 })].into(), "soft"),
        (
            |container, _| {
                container.namespaces.network = Namespace::Host;
                container.sysctls.insert("net.ipv4.ip_forward".to_owned(), "1".to_owned());
            },
            "namespace",
        ),
        (
            |container, _| {
                container.namespaces.uts = Namespace::Host;
                container.hostname = Some("web".to_owned());
            },
            "UTS",
        ),
        (
            |container, host| {
                host.capabilities = CapabilitySet::from_mask(1);
                container.capabilities.add = strings("bpf");
            },
            "cannot add CAP_BPF",
        ),
        (
            |container, host| {
                host.kernel = KernelVersion::parse("5.10.0-28-amd64").unwrap();
                container.mounts = vec![bind("/a", MountAccess::RecursiveReadOnly, Propagation::None)];
            },
            "Linux 5.12",
        ),
    ];
    for (change, expected) in cases {
        let message = build(change).expect_err(expected).to_string();
        assert!(message.contains(expected), "{message}");
    }
}

#[test]
fn named_capabilities_take_precedence_over_all() {
    for (add, drop, expected) in [
        ("", "", "CAP_CHOWN CAP_DAC_OVERRIDE"),
        ("", "chown", "CAP_DAC_OVERRIDE"),
        ("CAP_DAC_READ_SEARCH", "all", "CAP_DAC_READ_SEARCH"),
        ("ALL", "CHOWN", "CAP_DAC_OVERRIDE CAP_DAC_READ_SEARCH"),
        ("ALL", "ALL", ""),
    ] {
        let config = build(|container, host| {
            host.capabilities = CapabilitySet::from_mask(0b111);
            container.capabilities.add = strings(add);
            container.capabilities.drop = strings(drop);
        });
        assert_eq!(config.unwrap()["process"]["capabilities"]["bounding"], json!(strings(expected)), "+{add} -{drop}");
    }
}

#[test]
fn default_container_is_confined_and_has_no_annotations() {
    let config = build(|_, host| host.apparmor_profiles = Some([APPARMOR_PROFILE_NAME.to_owned()].into())).unwrap();
    assert_eq!(config["ociVersion"], "1.0.2");
    assert_eq!(config.get("annotations"), None);
    assert_eq!(config["process"]["apparmorProfile"], APPARMOR_PROFILE_NAME);
    assert_eq!(column(&config["linux"]["namespaces"], "type"), ["mount", "network", "ipc", "uts", "pid", "cgroup"]);
    let tun = json!({ "allow": true, "type": "c", "major": 10, "minor": 200, "access": "rwm" });
    assert_eq!(config["linux"]["resources"]["devices"], json!([{ "allow": false, "access": "rwm" }, tun]));
    assert!(crate::apparmor_profile().contains("deny /proc/sysrq-trigger{,/**} w,"));
}

#[test]
fn kubelet_conventions_kill_the_whole_group_and_show_a_privileged_container_all_cgroups() {
    for (conventions, is_privileged, version, kills_group, has_namespace) in [
        (Conventions::Kubelet, false, CgroupVersion::V2, true, true),
        (Conventions::Kubelet, true, CgroupVersion::V2, true, false),
        (Conventions::Docker, true, CgroupVersion::V2, false, true),
        (Conventions::Kubelet, false, CgroupVersion::V1, false, false),
    ] {
        let config = build(|container, host| {
            container.conventions = conventions;
            container.privileged = is_privileged;
            container.resources.cpu_shares = Some(256);
            host.cgroup_version = version;
        });
        let linux = &config.unwrap()["linux"];
        let case = format!("{conventions:?} {is_privileged} {version:?}");
        assert_eq!(linux["resources"]["unified"]["memory.oom.group"] == "1", kills_group, "{case}");
        assert_eq!(linux["resources"]["unified"]["cpu.weight"] == "35", version == CgroupVersion::V2, "{case}");
        assert_eq!(linux["namespaces"].to_string().contains("cgroup"), has_namespace, "{case}");
    }
}

#[test]
fn privileged_container_is_unconfined_and_keeps_its_own_devices() {
    let disk = |path: &str, minor| DeviceNode {
        path: path.to_owned(),
        kind: DeviceKind::Block,
        major: 8,
        minor,
        mode: 0o660,
        uid: 0,
        gid: 6,
    };
    let config = build(|container, host| {
        host.apparmor_profiles = Some(BTreeSet::new());
        host.devices = vec![disk("/dev/sda", 0), disk("/dev/sdb", 16), disk("/dev/console", 1)];
        container.privileged = true;
        container.devices = vec![Device { node: disk("/dev/sdb", 32), access: "r".parse().unwrap() }];
    })
    .unwrap();
    let linux = &config["linux"];
    assert_eq!(column(&linux["devices"], "path"), ["/dev/sda", "/dev/sdb"]);
    assert_eq!(linux["devices"][1]["minor"], 32);
    assert_eq!(linux["resources"]["devices"], json!([{ "allow": true, "access": "rwm" }]));
    assert!(linux["seccomp"].is_null() && linux["maskedPaths"].is_null());
    assert!(config["process"]["apparmorProfile"].is_null());
}

#[test]
fn mounts_follow_their_parents_and_replace_standard_ones() {
    let shared = bind("/a", MountAccess::ReadWrite, Propagation::Bidirectional);
    let config = build(|container, _| container.mounts = vec![volume("/a/b"), volume("/dev"), shared]).unwrap();
    assert_eq!(column(&config["mounts"], "destination"), ["/proc", "/sys", "/sys/fs/cgroup", "/a", "/dev", "/a/b"]);
    assert_eq!(config["linux"]["rootfsPropagation"], "rshared");
}

#[test]
fn mount_at_a_link_precedes_deeper_mounts() {
    let config = build(|container, _| container.mounts = vec![volume("/run/secrets/db"), volume("/var/run")]).unwrap();
    let mounts = config["mounts"].as_array().unwrap();
    assert_eq!(mounts.last().unwrap()["destination"], "/run/secrets/db");
}

#[test]
fn apparmor_profile_allows_signals_and_tracing_within_a_stacked_label() {
    let profile = crate::apparmor_profile();
    for peer in ["*//&quorate-default", "quorate-default//&*"] {
        assert!(profile.contains(&format!("signal (send) peer=\"{peer}\",")), "{peer}");
        assert!(profile.contains(&format!("ptrace (read, trace) peer=\"{peer}\",")), "{peer}");
    }
}

#[test]
fn namespaces_hooks_and_limits_reach_the_configuration() {
    let config = build(|container, host| {
        host.min_oom_score = 10;
        container.namespaces.network = Namespace::Join("/proc/7/fd/3".to_owned());
        container.resources.memory = Some(4096);
        container.resources.huge_pages.insert(2 << 20, 0);
        container.process.env = vec![("PATH".to_owned(), "/a".to_owned()), ("PATH".to_owned(), "/b".to_owned())];
        container.process.terminal = true;
        let path = "/bin/hook".to_owned();
        container.hooks.push(Hook {
            stage: HookStage::CreateContainer,
            path,
            args: vec![],
            env: vec![],
            timeout_seconds: None,
        });
    })
    .unwrap();
    assert_eq!(config["linux"]["namespaces"][1], json!({ "type": "network", "path": "/proc/7/fd/3" }));
    assert_eq!(config["linux"]["resources"]["memory"], json!({ "limit": 4096, "swap": 4096 }));
    assert_eq!(config["linux"]["resources"]["hugepageLimits"], json!([{ "pageSize": "2MB", "limit": 0 }]));
    assert_eq!(config["process"]["env"], json!(["HOME=/", "PATH=/b", "TERM=xterm"]));
    assert_eq!(config["process"]["oomScoreAdj"], 10);
    assert_eq!(config["hooks"]["createContainer"][0]["args"], json!(["/bin/hook"]));
}

#[test]
fn default_profile_names_each_call_once() {
    for architecture in [Architecture::Amd64, Architecture::Arm64] {
        let config = build(|_, host| host.architecture = architecture).unwrap();
        let rules = config["linux"]["seccomp"]["syscalls"].as_array().unwrap();
        let mut seen = BTreeSet::new();
        for rule in rules.iter().filter(|rule| rule["args"].is_null()) {
            for name in rule["names"].as_array().unwrap() {
                assert!(seen.insert(name.as_str().unwrap()), "{name}");
            }
        }
        // An unconditional rule would override the argument filters.
        assert!(["clone", "clone3", "socket", "personality"].iter().all(|name| !seen.contains(name)));
        assert_eq!(seen.contains("set_tls"), architecture == Architecture::Arm64);
    }
}

#[test]
fn localhost_profile_is_evaluated_for_the_host() {
    let profile = br#"{"defaultAction": "SCMP_ACT_ERRNO", "archMap": [
        {"architecture": "SCMP_ARCH_X86_64", "subArchitectures": null},
        {"architecture": "SCMP_ARCH_AARCH64", "subArchitectures": ["SCMP_ARCH_ARM"]}], "syscalls": [
        {"names": ["a"], "action": "SCMP_ACT_ALLOW", "args": null, "includes": {"arches": ["arm", "arm64"]}},
        {"names": ["b"], "action": "SCMP_ACT_ALLOW", "includes": {"minKernel": "6.10"}},
        {"names": ["c"], "action": "SCMP_ACT_ALLOW", "includes": {}, "excludes": {"minKernel": "5.4"}}]}"#;
    let config = build(|container, host| {
        host.architecture = Architecture::Arm64;
        container.seccomp = Seccomp::Localhost(LocalhostProfile::parse(profile).unwrap());
    });
    let expected = json!({
        "defaultAction": "SCMP_ACT_ERRNO",
        "architectures": ["SCMP_ARCH_AARCH64", "SCMP_ARCH_ARM"],
        "syscalls": [{ "names": ["a"], "action": "SCMP_ACT_ALLOW" }],
    });
    assert_eq!(config.unwrap()["linux"]["seccomp"], expected);
}

#[test]
fn malformed_profiles_and_device_rules_are_refused() {
    for (fields, expected) in [
        (r#""names": []"#, "must not be empty"),
        (r#""name": "a", "include": {}"#, "unknown field `include`"),
        (r#""name": "a", "excludes": {"minKernel": "five"}"#, "minKernel"),
        (r#""name": "a", "args": [{"index": 6, "op": "SCMP_CMP_EQ"}]"#, "at most 5"),
        (&" ".repeat(LocalhostProfile::MAX_BYTES), "exceeds 1048576 bytes"),
    ] {
        let profile =
            format!(r#"{{"defaultAction": "SCMP_ACT_LOG", "syscalls": [{{"action": "SCMP_ACT_LOG", {fields}}}]}}"#);
        let message = LocalhostProfile::parse(profile.as_bytes()).unwrap_err().to_string();
        assert!(message.contains(expected), "{message}");
    }
    for rule in ["", "c 1:3", "x 1:3 r", "c 1 r", "c -1:3 r", "c 4294967295:3 r", "c 1:3 rx", "c 1:3 "] {
        assert!(rule.parse::<DeviceRule>().is_err(), "{rule}");
    }
}
