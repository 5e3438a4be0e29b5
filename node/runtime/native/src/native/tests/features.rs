//! Tests of shared PID namespaces, pod-level limits, user namespaces, image volumes and devices.

use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::{MetadataExt as _, chown},
};

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use quorate_runtime::{
    ContainerSpec, FailureCause, File, ImageMount, Limits, Mount, PluginDevices, RunState, Runtime as _,
    RuntimeFeatures, SandboxSpec, Volume, VolumeSource, testing::conformance::sandbox_spec,
};
use serde_json::json;

use super::{IDLE, TestNode, busybox, oci_runtimes};
use crate::native::cgroup::pause_name;

/// Imports an image with a shell, and with files and links that belong to the user 7. Returns its ID.
async fn import_data_image(node: &TestNode, config: serde_json::Value) -> String {
    let mut layer = tar::Builder::new(Vec::new());
    let header = |kind, mode, size: usize| {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(kind);
        header.set_mode(mode);
        header.set_size(size as u64);
        header.set_uid(7);
        header.set_gid(7);
        header
    };
    layer.append_data(&mut header(tar::EntryType::Directory, 0o750, 0), "data", &b""[..]).unwrap();
    let busybox = busybox();
    for (path, content) in [("bin/sh", &busybox[..]), ("bin/busybox", &busybox[..]), ("data/seed", &b"seed\n"[..])] {
        layer.append_data(&mut header(tar::EntryType::Regular, 0o755, content.len()), path, content).unwrap();
    }
    for (path, target) in [("inside", "/data"), ("outside", "../../../../../../../../etc")] {
        layer.append_link(&mut header(tar::EntryType::Symlink, 0o777, 0), path, target).unwrap();
    }
    node.import(&layer.into_inner().unwrap(), &config).await
}

fn image_mount(image: &str, sub_path: &str, target: &str) -> ImageMount {
    ImageMount { image_id: image.into(), sub_path: sub_path.into(), target: target.into() }
}

#[tokio::test]
async fn root_containers_share_processes_with_a_confined_pause() {
    for oci_runtime in oci_runtimes() {
        let node = TestNode::start(oci_runtime, 70).await;
        let web = node.start_pod(&SandboxSpec { share_processes: true, ..sandbox_spec("web") }).await;
        let shared = |name, script| ContainerSpec { share_processes: true, ..node.spec(&web, name, script) };
        let main = node.run(&shared("main", "exec busybox sleep 4242")).await;
        let script = "until busybox ps | busybox grep -q 'sleep 424[2]'; do :; done; \
             orphan=$(sh -c 'busybox sleep 0.1 > /dev/null & echo $!'); \
             while [ -e /proc/$orphan ]; do busybox sleep 0.05; done; \
             busybox cat /proc/1/comm; busybox grep -E '^(Uid|CapBnd|Seccomp):' /proc/1/status; \
             echo $(busybox ls /proc/1/root/); busybox chmod 777 /proc/1/exe 2> /dev/null || echo read-only";
        let debugger = ContainerSpec { add_capabilities: vec!["SYS_PTRACE".into()], ..shared("debugger", script) };
        let expected = [
            "pause",
            "Uid:\t65535\t65535\t65535\t65535",
            "CapBnd:\t0000000000000000",
            "Seccomp:\t2",
            "dev pause proc sys",
            "read-only",
        ];
        assert_eq!(node.output(&debugger).await, expected, "{oci_runtime}");

        node.runtime.containers.kill_cgroup(&pause_name(&web.id)).unwrap();
        for id in [&main, &web.id] {
            assert!(matches!(node.wait_for_exit(id).await, RunState::Exited { code: 137, .. }));
        }
    }
}

#[tokio::test]
async fn root_pod_limit_kills_a_container_but_not_the_monitor() {
    for oci_runtime in oci_runtimes() {
        let node = TestNode::start(oci_runtime, 71).await;
        let limits = Limits { cpu_shares: 512, cpu_quota: Some(90_000), memory: Some(32 << 20), oom_score: 0 };
        let web = node.start_pod(&SandboxSpec { pod_limits: Some(limits), ..sandbox_spec("web") }).await;
        let idle = node.run(&node.spec(&web, "idle", IDLE)).await;
        let script = "exec busybox dd if=/dev/zero of=/dev/null bs=64M count=1 iflag=fullblock";
        let mut greedy = node.spec(&web, "greedy", script);
        greedy.limits.oom_score = 1000;
        let state = node.wait_for_exit(&node.run(&greedy).await).await;
        assert!(matches!(state, RunState::Exited { code: 137, out_of_memory: true, .. }), "{state:?}");
        assert!(matches!(node.state(&web.id).await, RunState::Running { .. }));

        node.runtime.update_limits(&idle, &Limits { memory: Some(16 << 20), ..limits }).await.unwrap();
        assert!(node.runtime.container_stats(&idle).await.unwrap().cgroup.is_some());
        node.runtime.remove(&web.id).await.unwrap();
        let parent = fs::read_dir(node.runtime.containers.cgroups.directory("memory", "")).unwrap();
        assert_eq!(parent.filter(|entry| entry.as_ref().unwrap().path().is_dir()).count(), 0);
    }
}

#[tokio::test]
async fn root_user_namespace_keeps_the_owners_of_files() {
    for oci_runtime in oci_runtimes() {
        let mut node = TestNode::start(oci_runtime, 72).await;
        assert_eq!(node.runtime.info().await.unwrap().features, RuntimeFeatures::ALL);
        let isolated = |name| SandboxSpec { user_namespace: true, ..sandbox_spec(name) };
        let sysctls = [("net.ipv4.tcp_syncookies".to_owned(), "0".to_owned())].into();
        let web = node.start_pod(&SandboxSpec { sysctls, ..isolated("web") }).await;
        let files = BTreeMap::from([("token".to_owned(), File { content: "secret\n".into(), mode: 0o400, owner: 0 })]);
        let volumes = [
            Volume {
                name: "disk".into(),
                source: VolumeSource::Empty { memory: false, size: None, no_exec: false },
                group: None,
            },
            Volume { name: "secret".into(), source: VolumeSource::Files { files, secret: true }, group: None },
        ];
        let paths = node.runtime.mount(&web.pod, &volumes).await.unwrap();
        fs::write(format!("{}/old", paths["disk"]), "").unwrap();
        chown(format!("{}/old", paths["disk"]), Some(5), Some(6)).unwrap();
        let image = import_data_image(&node, json!({"Volumes": {"/data": {}}})).await;
        let script = "busybox stat -c %u:%g / /bin/sh /disk/old /data/seed /image/seed; busybox cat /secret/token; \
             busybox touch /disk/new /data/new /dev/shm/new && echo writable > /dev/stdout; \
             busybox touch /secret/new 2> /dev/null || echo read-only; \
             busybox hostname other && busybox ip link set lo mtu 9000 && echo owns its namespaces; \
             busybox ping -c 1 -W 9 10.209.72.1 > /dev/null && busybox cat /proc/sys/net/ipv4/tcp_syncookies";
        let spec = ContainerSpec {
            image: image.clone(),
            mounts: vec![
                Mount { source: paths["disk"].clone(), target: "/disk".into(), ..Mount::default() },
                Mount {
                    source: paths["secret"].clone(),
                    target: "/secret".into(),
                    read_only: true,
                    ..Mount::default()
                },
            ],
            image_mounts: vec![image_mount(&image, "data", "/image")],
            add_capabilities: vec!["SYS_ADMIN".into(), "NET_ADMIN".into()],
            read_only_root: true,
            ..node.spec(&web, "app", script)
        };
        let expected =
            ["0:0", "7:7", "5:6", "7:7", "7:7", "secret", "writable", "read-only", "owns its namespaces", "0"];
        assert_eq!(node.output(&spec).await, expected, "{oci_runtime}");
        assert_eq!(fs::metadata(format!("{}/new", paths["disk"])).unwrap().uid(), 0);

        let id_map = "echo $(busybox cat /proc/self/uid_map)";
        let before = node.output(&node.spec(&web, "before", id_map)).await;
        assert!(before[0].starts_with("0 1") && before[0].ends_with(" 65536"), "{before:?}");
        node.restart();
        assert_eq!(node.output(&node.spec(&web, "after", id_map)).await, before);
        let other = node.start_pod(&SandboxSpec { share_processes: true, ..isolated("other") }).await;
        let shared = ContainerSpec { share_processes: true, ..node.spec(&other, "app", id_map) };
        assert_ne!(node.output(&shared).await, before);

        // An exited container does not keep its volumes mounted.
        node.runtime.unmount(&web.pod.uid).await.unwrap();
        assert!(!fs::read_to_string("/proc/self/mountinfo").unwrap().contains(&paths["disk"]));
    }
}

#[tokio::test]
async fn root_bind_mounts_keep_the_restrictions_of_their_sources() {
    let source = tempfile::tempdir().unwrap();
    let none = None::<&str>;
    mount(Some("tmpfs"), source.path(), Some("tmpfs"), MsFlags::empty(), none).unwrap();
    // Only the mount is read-only, and not its file system, as with a volume that a CSI driver has published.
    let restrictions = MsFlags::MS_RDONLY | MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    mount(none, source.path(), none, MsFlags::MS_REMOUNT | MsFlags::MS_BIND | restrictions, none).unwrap();
    let volume = Mount { source: source.path().display().to_string(), target: "/volume".into(), ..Mount::default() };
    let script = "for target in /dev/shm /volume; do \
         busybox awk -v target=$target '$5 == target { print $6 }' /proc/self/mountinfo; done";

    let mut seen = BTreeMap::new();
    for oci_runtime in oci_runtimes() {
        let node = TestNode::start(oci_runtime, 85).await;
        for (name, user_namespace) in [("plain", false), ("mapped", true)] {
            let pod = node.start_pod(&SandboxSpec { user_namespace, ..sandbox_spec(name) }).await;
            let spec = ContainerSpec { mounts: vec![volume.clone()], ..node.spec(&pod, "app", script) };
            seen.insert((oci_runtime, name), node.output(&spec).await);
        }
    }
    umount2(source.path(), MntFlags::MNT_DETACH).unwrap();
    for (case, flags) in seen {
        assert!(flags[0].starts_with("rw,nosuid,nodev,noexec"), "{case:?}: {flags:?}");
        assert!(flags[1].starts_with("ro,nosuid,nodev,noexec"), "{case:?}: {flags:?}");
    }
}

#[tokio::test]
async fn root_user_namespace_refuses_what_it_cannot_map() {
    let node = TestNode::start("runc", 73).await;
    let web = node.start_pod(&SandboxSpec { user_namespace: true, ..sandbox_spec("web") }).await;
    let plain = node.spec(&web, "app", IDLE);
    let procfs = vec![Mount { source: "/proc/sys".into(), target: "/sysctl".into(), ..Mount::default() }];
    for (spec, expected) in [
        (ContainerSpec { mounts: procfs, ..plain.clone() }, "failed to idmap /proc/sys"),
        (ContainerSpec { user: Some("65536".into()), ..plain.clone() }, "below 65536"),
        (ContainerSpec { host_pid: true, ..plain.clone() }, "cannot be combined"),
    ] {
        let error = node.runtime.create(&spec).await.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
        assert_eq!(fs::read_dir(node.config.staging_root()).unwrap().count(), 0);
    }
}

#[tokio::test]
async fn root_image_volume_is_read_only_confined_and_in_use() {
    for oci_runtime in oci_runtimes() {
        let node = TestNode::start(oci_runtime, 74).await;
        let web = node.start_pod(&sandbox_spec("web")).await;
        let image = import_data_image(&node, json!({})).await;
        let script = "busybox cat /all/data/seed /part/seed /file; busybox mount -o remount,rw /all 2> /dev/null; \
             busybox touch /all/new 2> /dev/null || echo read-only";
        let image_mounts = [("", "/all"), ("inside", "/part"), ("data/seed", "/file")];
        let spec = ContainerSpec {
            image_mounts: image_mounts.map(|(sub_path, target)| image_mount(&image, sub_path, target)).into(),
            privileged: true,
            ..node.spec(&web, "app", script)
        };
        assert_eq!(node.output(&spec).await, ["seed", "seed", "seed", "read-only"], "{oci_runtime}");
        let local = node.runtime.images().await.unwrap().into_iter().find(|local| local.id == image).unwrap();
        assert!(local.in_use && node.runtime.delete_image(&local).await.is_err());

        let escaping = ContainerSpec { image_mounts: vec![image_mount(&image, "outside", "/host")], ..spec };
        assert_eq!(node.runtime.create(&escaping).await.unwrap_err().cause(), Some(FailureCause::SubPathUnusable));
        node.runtime.delete_image(&local).await.unwrap();
    }
}

#[tokio::test]
async fn root_volume_paths_of_an_image_are_writable_and_measured() {
    let node = TestNode::start(oci_runtimes()[0], 75).await;
    let web = node.start_pod(&sandbox_spec("web")).await;
    let paths = json!({"/inside/": {}, "/new": {}, "/bin/sh": {}, "/": {}, "/dev/shm": {}});
    let image = import_data_image(&node, json!({"Volumes": paths, "User": "7"})).await;
    let named =
        |name, script| ContainerSpec { image: image.clone(), read_only_root: true, ..node.spec(&web, name, script) };
    let script = "busybox stat -c '%u %a' /data /data/seed /new; echo more >> /data/seed; busybox cat /data/seed; \
         busybox stat -f -c %t /data | busybox grep -c 794c7630";
    for name in ["first", "second"] {
        assert_eq!(node.output(&named(name, script)).await, ["7 750", "7 755", "0 755", "seed", "more", "0"]);
    }
    node.run(&named("writer", "busybox head -c 2000000 /dev/urandom > /data/big; exec busybox sleep 600")).await;
    super::wait_for(async || node.runtime.usage(&web.pod).await.unwrap().containers["writer"] >= 2_000_000).await;
}

#[tokio::test]
async fn root_volume_paths_of_an_image_hide_neither_volumes_nor_devices() {
    let node = TestNode::start("runc", 77).await;
    let web = node.start_pod(&sandbox_spec("web")).await;
    let disk = node.config.dir.join("disk");
    fs::create_dir(&disk).unwrap();
    let paths = json!({"/inside": {}, "/dev": {}, "/new/../dev": {}, "/new/..": {}});
    let spec = ContainerSpec {
        image: import_data_image(&node, json!({"Volumes": paths})).await,
        mounts: vec![Mount { source: disk.display().to_string(), target: "/data".into(), ..Mount::default() }],
        ..node.spec(&web, "app", "echo kept > /inside/file; [ -c /dev/null ] && echo device")
    };
    assert_eq!(node.output(&spec).await, ["device"]);
    assert_eq!(fs::read_to_string(disk.join("file")).unwrap(), "kept\n");

    let many: BTreeMap<_, _> = (0..129).map(|number| (format!("/{number}"), json!({}))).collect();
    let image = import_data_image(&node, json!({"Volumes": many})).await;
    let error = node.runtime.create(&ContainerSpec { image, ..node.spec(&web, "many", IDLE) }).await.unwrap_err();
    assert!(error.to_string().contains("the limit is 128"), "{error}");
}

#[tokio::test]
async fn root_volume_paths_of_an_image_leave_the_disks_reserve() {
    let node = TestNode::start(oci_runtimes()[0], 91).await;
    let disk = node.config.containers_dir();
    nix::mount::mount(Some("tmpfs"), &disk, Some("tmpfs"), nix::mount::MsFlags::empty(), Some("size=20m")).unwrap();
    let web = node.start_pod(&sandbox_spec("web")).await;
    // The file fits, but only by taking half of the reserve.
    let layer = quorate_runtime::archive::scratch(&[("/data/big", &vec![1; 39 << 19])]).unwrap();
    let image = node.import(&layer, &json!({"Volumes": {"/data": {}}})).await;
    let created = node.runtime.create(&ContainerSpec { image, ..node.spec(&web, "app", IDLE) }).await;
    for entry in node.runtime.containers.all() {
        node.runtime.containers.remove(&entry.record.id).unwrap();
    }
    nix::mount::umount2(&disk, nix::mount::MntFlags::MNT_DETACH).unwrap();
    assert_eq!(created.unwrap_err().cause(), Some(FailureCause::DiskFull));
}

#[tokio::test]
async fn root_command_that_is_not_executable_is_named() {
    for oci_runtime in oci_runtimes() {
        let node = TestNode::start(oci_runtime, 92).await;
        let web = node.start_pod(&sandbox_spec("web")).await;
        let spec = ContainerSpec { command: vec!["/etc/hostname".into()], ..node.spec(&web, "app", "") };
        let id = node.runtime.create(&spec).await.unwrap();
        let error = node.runtime.start(&id).await.unwrap_err();
        assert_eq!(error.cause(), Some(FailureCause::CommandNotExecutable), "{oci_runtime}: {error}");
        assert!(error.to_string().contains("/etc/hostname"), "{oci_runtime}: {error}");
    }
}

#[tokio::test]
async fn root_cdi_devices_are_offered_and_injected() {
    for oci_runtime in oci_runtimes() {
        let node = TestNode::start(oci_runtime, 76).await;
        let (specs, dir) = (&node.config.devices[0], node.config.dir.display());
        fs::create_dir(specs).unwrap();
        fs::write(node.config.dir.join("driver"), "driver\n").unwrap();
        let hook = |stage: &str| {
            let script = format!("/bin/cat > {dir}/{stage}");
            json!({"hookName": stage, "path": "/bin/sh", "args": ["sh", "-c", script]})
        };
        let device = |name: &str, source: &str| {
            let file = json!({"path": format!("/dev/{name}"), "hostPath": source, "fileMode": 0o640, "gid": 44});
            json!({"name": name, "containerEdits": {"deviceNodes": [file]}})
        };
        let edits = json!({
            "env": ["DRIVER=new"],
            "additionalGids": [44],
            "hooks": [hook("createRuntime"), hook("poststop")],
            "mounts": [
                {"hostPath": format!("{dir}/driver"), "containerPath": "/driver", "options": ["ro", "nosuid", "bind"]},
                {"hostPath": "tmpfs", "containerPath": "/scratch", "type": "tmpfs"},
            ],
        });
        let devices = [device("a", "/dev/zero"), device("b", "/dev/full"), device("c", "/dev/null")];
        let spec =
            json!({"cdiVersion": "0.7.0", "kind": "example.com/gpu", "devices": devices, "containerEdits": edits});
        fs::write(specs.join("gpu.json"), spec.to_string()).unwrap();
        let offered = node.runtime.info().await.unwrap().devices;
        assert_eq!(offered, ["example.com/gpu=a", "example.com/gpu=b", "example.com/gpu=c"]);

        let web = node.start_pod(&sandbox_spec("web")).await;
        let script = "echo $DRIVER /dev/?; busybox id -G; busybox stat -c '%a %u:%g %t:%T' /dev/a; busybox cat /driver; \
             busybox stat -f -c %T /scratch";
        let spec = ContainerSpec {
            env: vec![("DRIVER".into(), "old".into())],
            user: Some("7:7".into()),
            devices: vec!["example.com/gpu=a".into(), "example.com/plugin=0".into()],
            plugin_devices: PluginDevices {
                resources: ["example.com/plugin".to_owned()].into(),
                cdi_devices: ["example.com/gpu=b".to_owned()].into(),
                annotations: [("example.com/mode".to_owned(), "fast".to_owned())].into(),
                ..PluginDevices::default()
            },
            ..node.spec(&web, "app", script)
        };
        let id = node.run(&spec).await;
        let expected = ["new /dev/a /dev/b", "7 44", "640 7:44 1:5", "driver", "tmpfs"];
        assert_eq!(node.log_after_exit(&id).await, expected, "{oci_runtime}");
        assert!(fs::read_to_string(node.config.dir.join("createRuntime")).unwrap().contains("example.com/mode"));
        node.runtime.remove(&id).await.unwrap();
        assert!(node.config.dir.join("poststop").exists());
    }
}
