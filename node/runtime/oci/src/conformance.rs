//! Tests of configurations with crun and runc, and their comparison with the Docker Engine.

mod fixture;

use std::{collections::BTreeSet, fs, num::NonZeroU32};

use fixture::{DockerImage, Fixture, Report, runtimes};

use crate::{
    Accounts, Container, CpuQuota, Device, DeviceKind, DeviceNode, Exec, LocalhostProfile, Mount, MountAccess,
    MountSource, Propagation, Seccomp, Ulimit, UserRequest,
};

/// The lines of `/proc/self/status` that describe a process's identity and privileges.
const STATUS_FIELDS: [&str; 11] = [
    "Uid:",
    "Gid:",
    "Groups:",
    "Umask:",
    "CapInh:",
    "CapPrm:",
    "CapEff:",
    "CapBnd:",
    "CapAmb:",
    "NoNewPrivs:",
    "Seccomp:",
];

/// Returns what the native container may do and Docker's may not.
fn excess(native: &Report, docker: &Report) -> Vec<String> {
    let mut excess = Vec::new();
    for kind in ["allowed", "writable", "node", "device"] {
        excess.extend(native.facts(kind).difference(&docker.facts(kind)).map(|fact| format!("{kind} {fact}")));
    }
    for field in STATUS_FIELDS {
        if native.status(field) != docker.status(field) {
            excess.push(format!("{field} {} instead of {}", native.status(field), docker.status(field)));
        }
    }
    let native_mounts = native.mounts();
    for (target, theirs) in docker.mounts() {
        let Some(ours) = native_mounts.get(&target) else {
            // The caller provides the files in `/etc`.
            if !target.starts_with("/etc/") {
                excess.push(format!("no mount at {target}"));
            }
            continue;
        };
        // crun masks a file with the host's `/dev/null`. Unless that is read-only, root could change its mode.
        let is_mask = target.starts_with("/proc/") && theirs.kind == "tmpfs";
        if is_mask && ours.kind == "devtmpfs" && ours.options.contains("ro") {
            continue;
        }
        if target != "/" && ours.kind != theirs.kind {
            excess.push(format!("{target} is {} instead of {}", ours.kind, theirs.kind));
        }
        for flag in ["ro", "nosuid", "nodev", "noexec"] {
            // The flags of the root are those with which the caller has mounted it.
            let is_ours_to_set = target != "/" || flag == "ro";
            // crun drops the others from read-only paths, but the kernel opens no device and runs no file of procfs.
            let has_effect = ours.kind != "proc" || flag == "ro";
            if is_ours_to_set && has_effect && theirs.options.contains(flag) && !ours.options.contains(flag) {
                excess.push(format!("{target} lacks {flag}"));
            }
        }
    }
    excess
}

/// Runs the probe on Docker and with each OCI runtime, and returns the native reports.
fn compare(docker_options: &str, configure: impl Fn(&Fixture, &mut Container)) -> Vec<Report> {
    let fixture = Fixture::new();
    let docker = DockerImage::import(&fixture).run(docker_options);
    assert!(docker.has("denied clone 268435456 1") || docker_options.contains("SYS_ADMIN"), "Docker has no filter");
    let mut reports = Vec::new();
    let mut findings = Vec::new();
    for runtime in runtimes() {
        let mut container = fixture.container("all");
        configure(&fixture, &mut container);
        let native = fixture.bundle(runtime, &container).run();
        findings.extend(excess(&native, &docker).into_iter().map(|finding| format!("{runtime}: {finding}")));
        assert!(native.facts("allowed native").len() > 230, "{runtime} denies ordinary calls");
        reports.push(native);
    }
    assert!(findings.is_empty(), "allowed natively but not by Docker:\n{}", findings.join("\n"));
    reports
}

#[test]
fn root_default_container_may_do_nothing_that_docker_denies() {
    for report in compare("", |_, _| {}) {
        // `clone3` and an unassigned number have the same numbers on all architectures.
        let denials = ["native 435 38", "native 500 38", "native 425 1", "socket 40 97", "clone 268435456 1"];
        for denial in denials {
            assert!(report.has(&format!("denied {denial}")), "{denial}");
        }
        for fact in ["allowed socket 2", "allowed clone 256", "allowed personality 8", "device c 1:3 w"] {
            assert!(report.has(fact), "{fact}");
        }
        assert!(!report.has("device c 1:1 r"));
        // libseccomp also applies the rules for `socket` to `socketcall`, which must keep working.
        let runs_i386 = !report.facts("allowed i386").is_empty();
        for fact in ["allowed i386-socketcall 1", "allowed i386-socket 2", "denied i386-socket 40 97"] {
            assert_eq!(report.has(fact), runs_i386, "{fact}");
        }
    }
}

#[test]
fn root_added_capabilities_allow_nothing_that_docker_denies() {
    let administrative = ["SYS_ADMIN", "NET_ADMIN"].as_slice();
    let specific = [
        "SYS_PTRACE",
        "SYS_TIME",
        "SYS_NICE",
        "SYS_MODULE",
        "SYS_RAWIO",
        "SYS_BOOT",
        "SYS_PACCT",
        "SYS_TTY_CONFIG",
        "SYSLOG",
        "DAC_READ_SEARCH",
    ];
    // `fsopen` and `pidfd_getfd`.
    for (names, unlocked) in [(administrative, "allowed native 430"), (&specific, "allowed native 438")] {
        let options: Vec<String> = names.iter().map(|name| format!("--cap-add={name}")).collect();
        let reports = compare(&options.join(" "), |_, container| {
            container.capabilities.add = names.iter().map(|name| (*name).to_owned()).collect();
        });
        assert!(reports.iter().all(|report| report.has(unlocked)), "{unlocked}");
    }
}

#[test]
fn root_restricted_container_has_the_same_identity_as_on_docker() {
    let options = "--user=web --group-add=audio --cap-drop=ALL --read-only --security-opt=no-new-privileges";
    let reports = compare(options, |fixture, container| {
        let accounts = Accounts::read(fs::File::open(fixture.root()).unwrap()).unwrap();
        let request = UserRequest { user: "web", groups: &["audio".to_owned()], ..UserRequest::default() };
        container.process.user = accounts.resolve(&request).unwrap();
        container.capabilities.drop = vec!["ALL".to_owned()];
        container.read_only_root = true;
        container.no_new_privileges = true;
    });
    assert!(reports.iter().all(|report| report.status("Groups:") == "29 50 101"));
}

#[test]
fn root_runtimes_apply_mounts_devices_and_limits() {
    let fixture = Fixture::new();
    let volume = tempfile::tempdir().unwrap();
    let source = MountSource::Bind {
        path: volume.path().to_str().unwrap().to_owned(),
        propagation: Propagation::None,
        restrictions: crate::MountRestrictions::default(),
    };
    let tmpfs =
        MountSource::Tmpfs { size_bytes: std::num::NonZeroU64::new(1 << 20), mode: 0o1777, is_executable: false };
    let node = DeviceNode {
        path: "/dev/extra".to_owned(),
        kind: DeviceKind::Character,
        major: 240,
        minor: 1,
        mode: 0o600,
        uid: 0,
        gid: 0,
    };
    for runtime in runtimes() {
        let mut container = fixture.container("status");
        container.mounts = vec![
            Mount { source: source.clone(), target: "/data".to_owned(), access: MountAccess::RecursiveReadOnly },
            Mount { source: tmpfs.clone(), target: "/dev/shm".to_owned(), access: MountAccess::ReadWrite },
        ];
        container.devices = vec![Device { node: node.clone(), access: "r".parse().unwrap() }];
        container.device_rules = vec!["a 241:* w".parse().unwrap()];
        container.process.ulimits.insert("nofile".to_owned(), Ulimit { soft: 100, hard: 200 });
        container.sysctls.insert("kernel.shmmni".to_owned(), "100".to_owned());
        container.resources.memory = Some(64 << 20);
        container.resources.pids = NonZeroU32::new(50);
        container.resources.cpu_quota = Some(CpuQuota { quota_micros: 90_000, period_micros: 100_000 });
        container.oom_score = 700;
        let report = fixture.bundle(runtime, &container).run();
        assert!(report.mounts()["/data"].options.contains("ro"), "{runtime}");
        assert!(report.mounts()["/dev/shm"].options.contains("size=1024k"), "{runtime}");
        let granted = ["node /dev/extra 240:1 20600", "device c 240:1 r", "device b 241:7 w", "device c 241:7 w"];
        for fact in granted.into_iter().chain(["limit Max open files 100 200 files", "oom 700"]) {
            assert!(report.has(fact), "{runtime}: {fact}");
        }
        for fact in ["device c 240:1 w", "device c 240:2 r", "device c 241:7 r"] {
            assert!(!report.has(fact), "{runtime}: {fact}");
        }
    }
}

#[test]
fn root_localhost_profile_has_the_same_effect_as_on_docker() {
    // The calls are 434, 436, 437 and 438 on all architectures. The rules for 436 and 438 do not apply.
    let profile = r#"{"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [
        {"names": ["clone"], "action": "SCMP_ACT_ERRNO",
         "args": [{"index": 0, "value": 268435456, "valueTwo": 268435456, "op": "SCMP_CMP_MASKED_EQ"}]},
        {"name": "pidfd_open", "action": "SCMP_ACT_ERRNO", "includes": {"caps": ["CAP_KILL"], "minKernel": "4.8"}},
        {"name": "close_range", "action": "SCMP_ACT_ERRNO", "includes": {"caps": ["CAP_KILL", "CAP_BPF"]}},
        {"name": "openat2", "action": "SCMP_ACT_ERRNO", "excludes": {"arches": ["s390x"]}},
        {"name": "pidfd_getfd", "action": "SCMP_ACT_ERRNO", "excludes": {"caps": ["CAP_KILL", "CAP_BPF"]}}]}"#;
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, profile).unwrap();
    let reports = compare(&format!("--security-opt=seccomp={}", file.path().display()), |_, container| {
        container.seccomp = Seccomp::Localhost(LocalhostProfile::parse(profile.as_bytes()).unwrap());
    });
    for report in reports {
        let denied = report.facts("denied native");
        let denied: BTreeSet<&str> = denied.into_iter().filter(|fact| fact.starts_with("43")).collect();
        assert_eq!(denied, BTreeSet::from(["434 1", "437 1"]));
    }
}

#[test]
fn root_exec_has_the_confinement_of_the_main_process() {
    let fixture = Fixture::new();
    for runtime in runtimes() {
        let mut container = fixture.container("status");
        container.capabilities.drop = vec!["NET_RAW".to_owned()];
        container.no_new_privileges = true;
        container.process.user.groups = BTreeSet::from([0, 7]);
        let main = fixture.bundle(runtime, &container).run();
        let exec =
            Exec { args: container.process.args, env: vec![("A".to_owned(), "b".to_owned())], ..Exec::default() };
        container.process.args = fixture.container("wait").process.args;
        let command = fixture.bundle(runtime, &container).exec(&exec);
        for field in STATUS_FIELDS {
            assert_eq!(command.status(field), main.status(field), "{runtime}: {field}");
        }
        assert!(command.has("env A=b"), "{runtime}");
    }
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn root_recursive_read_only_covers_submounts() {
    let fixture = Fixture::new();
    let volume = tempfile::tempdir().unwrap();
    let submount = volume.path().join("sub");
    fs::create_dir(&submount).unwrap();
    let mounted = std::process::Command::new("mount").args(["-t", "tmpfs", "tmpfs"]).arg(&submount).status();
    assert!(mounted.unwrap().success());
    let source = MountSource::Bind {
        path: volume.path().to_str().unwrap().to_owned(),
        propagation: Propagation::None,
        restrictions: crate::MountRestrictions::default(),
    };
    let mut seen = Vec::new();
    for runtime in runtimes() {
        for (access, expected) in [(MountAccess::ReadOnly, "rw"), (MountAccess::RecursiveReadOnly, "ro")] {
            let mut container = fixture.container("status");
            container.mounts = vec![Mount { source: source.clone(), target: "/b".to_owned(), access }];
            seen.push((runtime, access, expected, fixture.bundle(runtime, &container).run().mounts()));
        }
    }
    assert!(std::process::Command::new("umount").arg("--lazy").arg(&submount).status().unwrap().success());
    for (runtime, access, expected, mounts) in seen {
        assert!(mounts["/b"].options.contains("ro"), "{runtime}: {access:?}");
        assert!(mounts["/b/sub"].options.contains(expected), "{runtime}: {access:?}");
    }
}

#[test]
fn root_privileged_container_is_unconfined() {
    let fixture = Fixture::new();
    for runtime in runtimes() {
        let container = Container { privileged: true, ..fixture.container("status") };
        let report = fixture.bundle(runtime, &container).run();
        assert_eq!(report.status("Seccomp:"), "0", "{runtime}");
        assert!(report.has("device b 240:1 w"), "{runtime}");
        let mounts = report.mounts();
        assert!(mounts["/sys"].options.contains("rw") && !mounts.contains_key("/proc/sys"), "{runtime}");
    }
}
