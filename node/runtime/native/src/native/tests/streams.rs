//! Tests of commands, attachments, logs and copies, beyond the conformance suite.

use std::{
    fs::{self, Permissions},
    io::Read as _,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use quorate_objects::compose::COPY_IMAGE;
use quorate_proto::rpc::streaming::{ExecOptions, TerminalSize};
use quorate_runtime::{
    Command, ContainerSpec, CopyRights, FreezerState, LogOptions, Mount, Output, ProbeFailure, ProbeHandler,
    ProbeResult, Process, Runtime as _, RuntimeError, SandboxSpec, archive::scratch,
    testing::conformance::sandbox_spec,
};
use tar::EntryType::{Directory, Regular};
use tokio::{io::AsyncWriteExt as _, time::timeout};

use super::{IMAGE, TestNode, oci_runtimes};

const TIMEOUT: Duration = Duration::from_secs(30);
const IDLE: &str = "exec busybox sleep 600";

fn shell(script: &str) -> Vec<String> {
    ["/bin/sh", "-c", script].map(str::to_owned).into()
}

/// Starts a sandbox, and returns the spec of a container in it.
async fn spec(node: &TestNode, script: &str) -> ContainerSpec {
    spec_in(node, sandbox_spec("web"), script).await
}

async fn spec_in(node: &TestNode, sandbox: SandboxSpec, script: &str) -> ContainerSpec {
    node.runtime.start_sandbox(&sandbox).await.unwrap();
    ContainerSpec {
        name: "app".into(),
        namespace: sandbox.pod.namespace,
        pod: sandbox.pod.name,
        uid: sandbox.pod.uid,
        sandbox: node.runtime.list().await.unwrap().remove(0).id,
        image: IMAGE.into(),
        command: shell(script),
        share_processes: sandbox.share_processes,
        ..ContainerSpec::default()
    }
}

async fn start(node: &TestNode, spec: &ContainerSpec) -> String {
    let id = node.runtime.create(spec).await.unwrap();
    node.runtime.start(&id).await.unwrap();
    id
}

#[derive(Debug, Default, PartialEq)]
struct Outcome {
    stdout: String,
    stderr: String,
    code: Option<i32>,
}

async fn finish(mut process: Process) -> Outcome {
    let mut outcome = Outcome::default();
    while let Some(output) = timeout(TIMEOUT, process.output.try_next()).await.unwrap().unwrap() {
        match output {
            Output::Stdout(bytes) => outcome.stdout.push_str(&String::from_utf8_lossy(&bytes)),
            Output::Stderr(bytes) => outcome.stderr.push_str(&String::from_utf8_lossy(&bytes)),
            Output::Exited(code) => outcome.code = Some(code),
        }
    }
    outcome
}

async fn exec(node: &TestNode, id: &str, script: &str, tty: bool) -> Process {
    node.runtime.exec(id, &Command::new(shell(script), tty, tty)).await.unwrap()
}

/// Waits until a shell condition holds in a container.
async fn wait_for(node: &TestNode, id: &str, condition: &str) {
    let script = format!("until {condition}; do busybox sleep 0.02; done");
    assert_eq!(finish(exec(node, id, &script, false).await).await.code, Some(0));
}

async fn probe(node: &TestNode, id: &str, script: &str, within: Duration) -> Result<ProbeResult, RuntimeError> {
    let handler = ProbeHandler::Exec { command: shell(script) };
    node.runtime.check(id, std::net::Ipv4Addr::LOCALHOST, &handler, within).await
}

/// Returns a pod with a user namespace and a shared PID namespace.
fn isolated_sandbox() -> SandboxSpec {
    SandboxSpec { user_namespace: true, share_processes: true, ..sandbox_spec("web") }
}

async fn commands_work(node: &TestNode, sandbox: SandboxSpec) {
    let id = start(node, &spec_in(node, sandbox, IDLE).await).await;
    let outcome = finish(exec(node, &id, "echo out; echo err >&2; kill -9 $$", false).await).await;
    assert_eq!(outcome, Outcome { stdout: "out\n".into(), stderr: "err\n".into(), code: Some(137) });
    // A background process keeps the pipes open.
    let outcome = finish(exec(node, &id, "busybox sleep 500 & busybox head -c 3000000 /dev/zero", false).await).await;
    assert_eq!((outcome.stdout.len(), outcome.code), (3_000_000, Some(0)));
    let missing = Command::new(vec!["missing-program".into()], false, false);
    let outcome = finish(node.runtime.exec(&id, &missing).await.unwrap()).await;
    assert!(outcome.code == Some(126) && outcome.stderr.contains("missing-program"), "{outcome:?}");

    let mut terminal = exec(node, &id, "read line; busybox stty size; exit 5", true).await;
    node.runtime.resize(&terminal.id, TerminalSize { columns: 91, rows: 17 }).await.unwrap();
    terminal.stdin.write_all(b"\n").await.unwrap();
    let outcome = finish(terminal).await;
    assert!(outcome.code == Some(5) && outcome.stdout.ends_with("17 91\r\n"), "{outcome:?}");

    let options = ExecOptions {
        user: Some("70:71".into()),
        working_directory: Some("/bin".into()),
        environment: vec!["A=b=c".into()],
        is_detached: false,
    };
    let command = Command {
        options,
        ..Command::new(shell("echo $(busybox id -u) $(busybox id -g) $PWD $A > /dev/stdout"), false, false)
    };
    assert_eq!(finish(node.runtime.exec(&id, &command).await.unwrap()).await.stdout, "70 71 /bin b=c\n");
    let options = ExecOptions { is_detached: true, ..ExecOptions::default() };
    let command =
        Command { options, ..Command::new(shell("busybox touch /detached; busybox sleep 500"), false, false) };
    assert_eq!(finish(node.runtime.exec(&id, &command).await.unwrap()).await.code, Some(0));
    wait_for(node, &id, "[ -e /detached ]").await;

    // Only a command without a terminal outlives its client, and a probe does not outlive its timeout.
    drop(exec(node, &id, "busybox head -c 3000000 /dev/zero && busybox touch /done", false).await);
    wait_for(node, &id, "[ -e /done ]").await;
    drop(exec(node, &id, "trap '' HUP; busybox sleep 777", true).await);
    let checked = probe(node, &id, "busybox sleep 777; exit", Duration::from_millis(200)).await.unwrap();
    assert!(matches!(checked, Err(ProbeFailure::CommandTimeout(_))), "{checked:?}");
    wait_for(node, &id, "! busybox ps | busybox grep -q 'sleep 77[7]'").await;

    // A probe's background process neither delays the result nor dies of its first output.
    let script = "(busybox sleep 0.3; echo late && busybox touch /late; busybox sleep 500) & echo ill; exit 3";
    let checked = probe(node, &id, script, Duration::from_millis(1900)).await.unwrap();
    assert!(
        matches!(&checked, Err(ProbeFailure::ExitCode { code: 3, output }) if output.starts_with("ill")),
        "{checked:?}"
    );
    wait_for(node, &id, "[ -e /late ]").await;

    node.runtime.set_freezer(&id, FreezerState::Frozen).await.unwrap();
    let refused = probe(node, &id, "true", TIMEOUT).await.unwrap_err();
    assert!(refused.to_string().contains("is frozen"), "{refused}");
    node.runtime.set_freezer(&id, FreezerState::Thawed).await.unwrap();

    let interrupted = exec(node, &id, IDLE, false).await;
    node.runtime.stop(&id, Duration::ZERO).await.unwrap();
    assert_eq!(finish(interrupted).await.code, Some(137));
}

#[tokio::test]
async fn root_command_has_the_oom_score_of_its_container() {
    for oci_runtime in oci_runtimes() {
        let node = TestNode::start(oci_runtime, 47).await;
        let mut spec = spec(&node, IDLE).await;
        spec.limits.oom_score = 700;
        let id = start(&node, &spec).await;
        let outcome = finish(exec(&node, &id, "busybox cat /proc/self/oom_score_adj", false).await).await;
        assert_eq!(outcome.stdout, "700\n");
        let checked = probe(&node, &id, "busybox grep -qx 700 /proc/self/oom_score_adj", TIMEOUT).await.unwrap();
        assert!(checked.is_ok(), "{checked:?}");
    }
}

#[tokio::test]
async fn root_native_commands_work() {
    for oci_runtime in oci_runtimes() {
        commands_work(&TestNode::start(oci_runtime, 20).await, sandbox_spec("web")).await;
    }
}

#[tokio::test]
async fn root_native_commands_work_in_user_and_shared_pid_namespaces() {
    for oci_runtime in oci_runtimes() {
        commands_work(&TestNode::start(oci_runtime, 21).await, isolated_sandbox()).await;
    }
}

/// Returns the number of this process's descriptors, and the PIDs of its children.
fn resources() -> (usize, String) {
    let threads = fs::read_dir("/proc/self/task").unwrap();
    let children = threads.filter_map(|thread| fs::read_to_string(thread.unwrap().path().join("children")).ok());
    let children = children.collect();
    (fs::read_dir("/proc/self/fd").unwrap().count(), children)
}

#[tokio::test]
async fn root_native_commands_pass_binary_data_and_leak_nothing() {
    let node = TestNode::start(oci_runtimes()[0], 25).await;
    let id = start(&node, &spec(&node, IDLE).await).await;
    probe(&node, &id, "true", TIMEOUT).await.unwrap().unwrap();
    let before = resources();

    let data: Vec<u8> = (0..=u8::MAX).cycle().take(4 << 20).collect();
    let command = Command::new(shell("busybox cat /dev/stdin"), true, false);
    let Process { mut stdin, output, .. } = node.runtime.exec(&id, &command).await.unwrap();
    let send = async {
        stdin.write_all(&data).await.unwrap();
        stdin.shutdown().await.unwrap();
    };
    let ((), outputs) = tokio::join!(send, output.try_collect::<Vec<_>>());
    let mut echoed = Vec::new();
    for output in outputs.unwrap() {
        if let Output::Stdout(bytes) = output {
            echoed.extend_from_slice(&bytes);
        }
    }
    assert!(echoed == data, "{} bytes were echoed", echoed.len());

    let flood = probe(&node, &id, "busybox head -c 3000000 /dev/zero; exit 1", TIMEOUT).await.unwrap();
    assert!(matches!(flood, Err(ProbeFailure::ExitCode { output, .. }) if output.len() == 10 << 10));
    drop(exec(&node, &id, IDLE, true).await);
    drop(node.runtime.attach(&id, true).await.unwrap());
    drop(node.runtime.read_files(&id, "/bin", CopyRights::User).await.unwrap());
    // The caller gives up while the command starts, and while it runs.
    for patience in [2, 300] {
        assert!(timeout(Duration::from_millis(patience), probe(&node, &id, IDLE, TIMEOUT)).await.is_err());
    }
    node.runtime.execs.tasks.close();
    timeout(TIMEOUT, node.runtime.execs.tasks.wait()).await.unwrap();
    let released = async {
        while resources().0 > before.0 || resources().1 != before.1 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    assert!(timeout(TIMEOUT, released).await.is_ok(), "{before:?} became {:?}", resources());
}

#[test]
fn root_native_command_survives_the_daemon() {
    let executor = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let first = executor();
    let (mut node, id, process) = first.block_on(async {
        let node = TestNode::start(oci_runtimes()[0], 26).await;
        let id = start(&node, &spec(&node, IDLE).await).await;
        let script = "until [ -e /go ]; do busybox sleep 0.02; done; busybox head -c 300000 /dev/zero \
            && busybox head -c 300000 /dev/zero >&2 && busybox touch /done";
        let process = exec(&node, &id, script, false).await;
        (node, id, process)
    });
    // This ends all tasks and closes their pipes, as the daemon's exit does.
    drop((process, first));
    node.restart();
    executor().block_on(wait_for(&node, &id, "busybox touch /go; [ -e /done ]"));
}

#[tokio::test]
async fn root_native_slow_client_gets_all_output_of_the_container_that_it_starts() {
    let node = TestNode::start(oci_runtimes()[0], 27).await;
    let spec = spec(&node, "busybox head -c 8000000 /dev/zero").await;
    let id = node.runtime.create(&spec).await.unwrap();
    let mut attached = node.runtime.attach(&id, false).await.unwrap();
    node.runtime.start(&id).await.unwrap();
    // The client reads only while the container cannot finish, and the rest after the pod has gone.
    let mut received = 0;
    while node.runtime.running(&id).await.is_ok() && received < 8_000_000 {
        tokio::time::sleep(Duration::from_millis(1)).await;
        if let Some(Output::Stdout(bytes)) = attached.output.try_next().await.unwrap() {
            received += bytes.len();
        }
    }
    node.wait_for_exit(&id).await;
    node.runtime.stop(&spec.sandbox, Duration::ZERO).await.unwrap();
    assert_eq!(received + finish(attached).await.stdout.len(), 8_000_000);
}

async fn log(node: &TestNode, id: &str, options: &LogOptions) -> Vec<u8> {
    let parts = node.runtime.logs(id, options).await.unwrap().try_collect::<Vec<_>>();
    timeout(TIMEOUT, parts).await.unwrap().unwrap().concat()
}

#[tokio::test]
async fn root_native_log_is_followed_across_a_rotation() {
    let node = TestNode::start(oci_runtimes()[0], 28).await;
    let script = "busybox head -c 12000000 /dev/zero; busybox printf '\\n\\377\\r\\nlast'";
    let id = start(&node, &spec(&node, script).await).await;
    let followed = log(&node, &id, &LogOptions { follow: true, ..LogOptions::default() }).await;
    assert!(followed.len() == 12_000_008 && followed.ends_with(b"\0\n\xff\r\nlast"), "{}", followed.len());
    assert!(quorate_monitor::log_format::rotated_path(&node.config.log(&id), 1).exists());
    let tail = |lines| LogOptions { tail: Some(lines), ..LogOptions::default() };
    assert_eq!(log(&node, &id, &tail(0)).await, b"");
    assert_eq!(log(&node, &id, &tail(2)).await, b"\xff\r\nlast");
    assert!(log(&node, &id, &tail(3)).await == followed, "a long line counts once");

    let stamped = String::from_utf8(log(&node, &id, &LogOptions { timestamps: true, ..tail(1) }).await).unwrap();
    let time: quorate_proto::clock::Timestamp = stamped.strip_suffix(" last").unwrap().parse().unwrap();
    let since = |time| LogOptions { since: Some(time), ..LogOptions::default() };
    assert!(log(&node, &id, &since(time)).await.ends_with(b"last"));
    assert_eq!(log(&node, &id, &since(time + Duration::from_nanos(1))).await, b"");
}

#[tokio::test]
async fn root_native_client_attaches_before_the_start() {
    let node = TestNode::start(oci_runtimes()[0], 22).await;
    let spec =
        ContainerSpec { stdin: true, stdin_once: true, ..spec(&node, "echo first; busybox cat; echo last").await };
    let id = node.runtime.create(&spec).await.unwrap();
    let mut attached = node.runtime.attach(&id, true).await.unwrap();
    node.runtime.start(&id).await.unwrap();
    attached.stdin.write_all(b"input\n").await.unwrap();
    attached.stdin.shutdown().await.unwrap();
    assert_eq!(finish(attached).await, Outcome { stdout: "first\ninput\nlast\n".into(), ..Outcome::default() });
}

/// Returns an archive with one file of the user 70.
fn archive_of(path: &str) -> Bytes {
    archive_of_user(path, 70)
}

fn archive_of_user(path: &str, user: u64) -> Bytes {
    let mut header = tar::Header::new_gnu();
    header.set_size(4);
    header.set_mode(0o600);
    header.set_uid(user);
    let mut archive = tar::Builder::new(Vec::new());
    archive.append_data(&mut header, path, &b"text"[..]).unwrap();
    archive.into_inner().unwrap().into()
}

async fn write(node: &TestNode, id: &str, directory: &str, archive: Bytes) -> Result<(), RuntimeError> {
    node.runtime.write_files(id, directory, CopyRights::Node, stream::iter([Ok(archive)]).boxed()).await
}

/// Returns the name, the owner and the contents of each entry.
async fn read(node: &TestNode, id: &str, path: &str) -> Result<Vec<String>, RuntimeError> {
    read_with(node, id, path, CopyRights::Node).await
}

async fn read_with(node: &TestNode, id: &str, path: &str, rights: CopyRights) -> Result<Vec<String>, RuntimeError> {
    let parts: Vec<Bytes> = node.runtime.read_files(id, path, rights).await?.try_collect().await?;
    let mut entries = Vec::new();
    for entry in tar::Archive::new(parts.concat().as_slice()).entries().unwrap() {
        let (mut entry, mut text) = (entry.unwrap(), String::new());
        entry.read_to_string(&mut text).unwrap();
        entries.push(format!("{} {} {text}", entry.path().unwrap().display(), entry.header().uid().unwrap()));
    }
    Ok(entries)
}

#[tokio::test]
async fn root_native_copy_pod_fills_a_volume_without_running() {
    let node = TestNode::start(oci_runtimes()[0], 23).await;
    let [volume, sealed] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let mount = |source: &tempfile::TempDir, target: &str, read_only| Mount {
        source: source.path().display().to_string(),
        target: target.into(),
        read_only,
        ..Mount::default()
    };
    let spec = ContainerSpec {
        image: COPY_IMAGE.into(),
        image_id: node.runtime.image(COPY_IMAGE).await.unwrap().unwrap().id,
        user: Some("65534".into()),
        mounts: vec![mount(&volume, "/volume", false), mount(&sealed, "/sealed", true)],
        ..spec(&node, IDLE).await
    };
    let id = node.runtime.create(&spec).await.unwrap();
    assert_eq!(read(&node, &id, "/volume/.").await.unwrap(), ["./ 0 "]);
    assert!(node.runtime.start(&id).await.is_err());

    write(&node, &id, "/", archive_of("volume/file")).await.unwrap();
    assert_eq!(fs::read_to_string(volume.path().join("file")).unwrap(), "text");
    assert_eq!(read(&node, &id, "/volume/.").await.unwrap(), ["./ 0 ", "./file 70 text"]);
    assert!(read(&node, &id, "/.").await.unwrap().contains(&"./volume/file 70 text".to_owned()));
    assert!(write(&node, &id, "/", archive_of("sealed/file")).await.is_err());
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap();
    assert!(!mounts.contains(&format!("{id}/rootfs/")), "{mounts}");
}

#[tokio::test]
async fn root_native_copy_belongs_to_the_user_and_stays_in_the_container() {
    let node = TestNode::start(oci_runtimes()[0], 24).await;
    let host = tempfile::tempdir().unwrap();
    let spec =
        ContainerSpec { user: Some("1000:50".into()), working_dir: Some("/dev/shm".into()), ..spec(&node, IDLE).await };
    let id = start(&node, &spec).await;
    write(&node, &id, ".", archive_of("key")).await.unwrap();
    assert_eq!(read(&node, &id, "/dev/shm/key").await.unwrap(), ["key 1000 text"]);

    let mut header = tar::Header::new_gnu();
    header.set_entry_type(tar::EntryType::Symlink);
    header.set_size(0);
    let mut link = tar::Builder::new(Vec::new());
    link.append_link(&mut header, "link", host.path()).unwrap();
    write(&node, &id, ".", link.into_inner().unwrap().into()).await.unwrap();
    assert!(write(&node, &id, ".", scratch(&[("link/file", b"text")]).unwrap()).await.is_err());
    assert_eq!(fs::read_dir(host.path()).unwrap().count(), 0);
    assert!(matches!(read(&node, &id, "link/.").await, Err(RuntimeError::NotFound(_))));
    let refused = write(&node, &id, "/proc/1", archive_of("file")).await.unwrap_err();
    assert!(refused.to_string().contains("belongs to the kernel"), "{refused}");
    for path in ["/proc/1/environ", "/proc/1/root/dev/shm/key"] {
        assert!(matches!(read(&node, &id, path).await, Err(RuntimeError::Rejected(_))), "{path}");
    }
}

#[tokio::test]
async fn root_native_copy_translates_the_owners_of_a_user_namespace() {
    let node = TestNode::start(oci_runtimes()[0], 29).await;
    let volume = tempfile::tempdir().unwrap();
    let mount = Mount { source: volume.path().display().to_string(), target: "/volume".into(), ..Mount::default() };
    let spec = ContainerSpec { mounts: vec![mount], ..spec_in(&node, isolated_sandbox(), IDLE).await };
    let id = node.runtime.create(&spec).await.unwrap();
    for directory in ["/", "/volume"] {
        write(&node, &id, directory, archive_of("early/file")).await.unwrap();
    }
    node.runtime.start(&id).await.unwrap();
    // The container has mounted `/dev` in its own namespace.
    for directory in ["/", "/volume", "/dev"] {
        write(&node, &id, directory, archive_of("late/file")).await.unwrap();
    }
    let copies = ["/early", "/volume/early", "/late", "/volume/late", "/dev/late"];
    for copy in copies {
        let owners = finish(exec(&node, &id, &format!("busybox stat -c %u:%g {copy} {copy}/file"), false).await).await;
        assert_eq!(owners.stdout, "0:0\n70:0\n", "{copy}");
        assert_eq!(read(&node, &id, &format!("{copy}/.")).await.unwrap(), ["./ 0 ", "./file 70 text"]);
    }
    let on_disk = ["late", "late/file"].map(|path| fs::metadata(volume.path().join(path)).unwrap().uid());
    assert_eq!(on_disk, [0, 70]);
    let refused = write(&node, &id, "/", archive_of_user("foreign", 70_000)).await.unwrap_err();
    assert!(refused.to_string().contains("failed to set the owner"), "{refused}");

    node.runtime.stop(&id, Duration::ZERO).await.unwrap();
    let refused = write(&node, &id, "/", archive_of_user("foreign", 70_000)).await.unwrap_err();
    assert!(refused.to_string().contains("only IDs below 65536"), "{refused}");
    let closed = read_with(&node, &id, "/volume/late/file", CopyRights::User).await.unwrap_err();
    assert!(closed.to_string().contains("Permission denied"), "{closed}");
    assert_eq!(read(&node, &id, "/volume/late/file").await.unwrap(), ["file 70 text"]);
}

#[tokio::test]
async fn root_native_copy_sees_the_root_of_a_process_that_has_left_it() {
    let node = TestNode::start(oci_runtimes()[0], 30).await;
    let sealed = tempfile::tempdir().unwrap();
    let source = sealed.path().display().to_string();
    let mounts = vec![Mount { source, target: "/sealed".into(), read_only: true, ..Mount::default() }];
    let script = "echo -n outside > /note; exec busybox chroot /bin /busybox sleep 600";
    let id = start(&node, &ContainerSpec { mounts, ..spec(&node, script).await }).await;
    wait_for(&node, &id, "[ \"$(busybox readlink /proc/1/root)\" = /bin ]").await;
    assert_eq!(read(&node, &id, "/note").await.unwrap(), ["note 0 outside"]);
    let refused = write(&node, &id, "/sealed", archive_of("file")).await.unwrap_err();
    assert!(refused.to_string().contains("Read-only"), "{refused}");
}

#[tokio::test]
async fn root_native_copy_has_only_the_rights_of_the_user() {
    let node = TestNode::start(oci_runtimes()[0], 31).await;
    let volume = tempfile::tempdir().unwrap();
    let set_mode =
        |name: &str, mode| fs::set_permissions(volume.path().join(name), Permissions::from_mode(mode)).unwrap();
    for (name, group, mode) in [("closed", 0, 0o600), ("shared", 60, 0o640)] {
        fs::write(volume.path().join(name), "text").unwrap();
        chown(volume.path().join(name), Some(70), Some(group)).unwrap();
        set_mode(name, mode);
    }
    fs::create_dir(volume.path().join("tmp")).unwrap();
    set_mode("tmp", 0o1777);
    set_mode(".", 0o755);
    let mounts = vec![Mount { source: volume.path().display().to_string(), target: "/v".into(), ..Mount::default() }];
    let base = ContainerSpec { mounts, groups: vec![60], ..spec(&node, IDLE).await };
    // Capabilities are of no use to another user, and root is an ordinary user without them.
    let user = ContainerSpec { user: Some("1000".into()), ..base.clone() };
    let root = ContainerSpec { name: "root".into(), drop_capabilities: vec!["ALL".into()], ..base };
    let is_denied = |error: RuntimeError| assert!(error.to_string().contains("Permission denied"), "{error}");
    let (user, root) = (start(&node, &user).await, start(&node, &root).await);
    is_denied(write(&node, &user, "/v", archive_of("new")).await.unwrap_err());

    // Another user's directory is merged, and a read-only one is filled.
    let mut archive = tar::Builder::new(Vec::new());
    for (path, kind) in [("tmp", Directory), ("tmp/sealed", Directory), ("tmp/sealed/file", Regular)] {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(kind);
        header.set_size(0);
        header.set_mode(0o555);
        archive.append_data(&mut header, path, &b""[..]).unwrap();
    }
    write(&node, &user, "/v", archive.into_inner().unwrap().into()).await.unwrap();
    let found = ["tmp", "tmp/sealed", "tmp/sealed/file"].map(|name| fs::metadata(volume.path().join(name)).unwrap());
    assert_eq!(found.map(|file| (file.uid(), file.mode() & 0o7777)), [(0, 0o1777), (1000, 0o555), (1000, 0o555)]);

    let parts: Vec<_> = node.runtime.read_files(&user, "/v", CopyRights::User).await.unwrap().collect().await;
    is_denied(parts.last().unwrap().clone().unwrap_err());
    let partial: Vec<u8> = parts.into_iter().flatten().flatten().collect();
    let mut partial = tar::Archive::new(partial.as_slice());
    assert_eq!(partial.entries().unwrap().count(), 5, "everything but the closed file should be copied");

    for id in [&user, &root] {
        for _ in ["running", "stopped"] {
            assert_eq!(read_with(&node, id, "/v/shared", CopyRights::User).await.unwrap(), ["shared 70 text"]);
            is_denied(read_with(&node, id, "/v/closed", CopyRights::User).await.unwrap_err());
            node.runtime.stop(id, Duration::ZERO).await.unwrap();
        }
        let archive = stream::iter([Ok(archive_of("late"))]).boxed();
        let refused = node.runtime.write_files(id, "/v/tmp", CopyRights::User, archive).await.unwrap_err();
        assert!(refused.to_string().contains("is not running"), "{refused}");
    }
}

#[tokio::test]
async fn root_native_copy_is_charged_to_the_container() {
    let node = TestNode::start(oci_runtimes()[0], 32).await;
    let mut spec = spec(&node, IDLE).await;
    spec.limits.memory = Some(24 << 20);
    let id = start(&node, &spec).await;
    let archive = |bytes: usize| scratch(&[("file", &vec![1; bytes])]).unwrap();
    write(&node, &id, "/dev/shm", archive(8 << 20)).await.unwrap();
    assert!(node.runtime.container_stats(&id).await.unwrap().memory >= 8 << 20);
    assert!(write(&node, &id, "/dev/shm", archive(48 << 20)).await.is_err());
}

#[tokio::test]
async fn root_native_processes_get_only_pipes_and_terminals() {
    for oci_runtime in oci_runtimes() {
        let node = TestNode::start(oci_runtime, 33).await;
        let check = "[ -p /dev/stdin ] && [ -p /dev/stdout ] && [ -p /dev/stderr ] && busybox cat";
        let id = start(&node, &spec(&node, &format!("{check} && busybox touch /main; {IDLE}")).await).await;
        wait_for(&node, &id, "[ -e /main ]").await;
        assert_eq!(finish(exec(&node, &id, check, false).await).await.code, Some(0));
        probe(&node, &id, check, TIMEOUT).await.unwrap().unwrap();
        let terminal = Command::new(shell("[ -t 0 ] && [ -t 1 ] && [ -t 2 ]"), false, true);
        assert_eq!(finish(node.runtime.exec(&id, &terminal).await.unwrap()).await.code, Some(0));

        // The background process of a detached command can still write after that has exited.
        let background = "while [ -e /proc/$$ ]; do busybox sleep 0.02; done; busybox head -c 300000 /dev/zero";
        let script = format!("{check} && {{ ({background} && busybox touch /detached) & }}");
        let mut detached = Command::new(shell(&script), false, false);
        detached.options.is_detached = true;
        drop(node.runtime.exec(&id, &detached).await.unwrap());
        wait_for(&node, &id, "[ -e /detached ]").await;
    }
}
