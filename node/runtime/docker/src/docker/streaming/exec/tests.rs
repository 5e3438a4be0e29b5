use quorate_runtime::{ContainerSpec, CopyRights, PodRef, ProbeHandler, Runtime as _, SandboxSpec, archive::scratch};

use super::*;
use crate::docker::testing::TestEngine;

/// Returns a unique pod UID, because tests share the engine and its container names.
fn uid(engine: &TestEngine) -> String {
    format!("uid-{}", engine.runtime.config.cluster)
}

fn spec(engine: &TestEngine, sandbox: &str, script: &str) -> ContainerSpec {
    let words = ["/bin/sh", "-c", script];
    ContainerSpec {
        name: "app".into(),
        namespace: "shop".into(),
        pod: "web".into(),
        uid: uid(engine),
        hash: "0123abcd".into(),
        sandbox: sandbox.into(),
        image: engine.image.clone(),
        command: words.map(str::to_owned).into(),
        ..ContainerSpec::default()
    }
}

/// Starts a container whose spec is adjusted by `change`, for example to add a terminal or stdin.
async fn container(engine: &TestEngine, change: impl FnOnce(&mut ContainerSpec), script: &str) -> String {
    let pod = PodRef { namespace: "shop".into(), name: "web".into(), uid: uid(engine) };
    let sandbox = SandboxSpec {
        published_addresses: [].into(),
        pod,
        attempt: 0,
        grace: Duration::from_secs(1),
        host_network: false,
        hostname: "web".into(),
        domain: None,
        fqdn_as_hostname: false,
        dns: None,
        hosts: Vec::new(),
        sysctls: std::collections::BTreeMap::new(),
        share_processes: false,
        selinux: quorate_runtime::SeLinuxLabel::default(),
        user_namespace: false,
        pod_limits: None,
        cluster_dns: None,
    };
    engine.runtime.start_sandbox(&sandbox).await.unwrap();
    let sandbox = engine.runtime.list().await.unwrap().remove(0).id;
    let mut spec = spec(engine, &sandbox, script);
    spec.limits.cpu_shares = 2;
    change(&mut spec);
    let id = engine.runtime.create(&spec).await.unwrap();
    engine.runtime.start(&id).await.unwrap();
    id
}

/// Returns a process's stdout, stderr and exit code.
async fn collect_output(process: Process) -> (Vec<u8>, Vec<u8>, Option<i32>) {
    let Process { stdin: _stdin, mut output, .. } = process;
    let (mut out, mut err, mut code) = (Vec::new(), Vec::new(), None);
    while let Some(written) = tokio::time::timeout(Duration::from_secs(60), output.next()).await.unwrap() {
        match written.unwrap() {
            Output::Stdout(bytes) => out.extend_from_slice(&bytes),
            Output::Stderr(bytes) => err.extend_from_slice(&bytes),
            Output::Exited(with) => code = Some(with),
        }
    }
    (out, err, code)
}

const IDLE_SCRIPT: &str = "while :; do busybox sleep 0.1; done";

#[tokio::test]
async fn docker_exec_output_is_intact_with_and_without_terminal() {
    let engine = TestEngine::start().await;
    let id = container(&engine, |_| {}, IDLE_SCRIPT).await;
    let run = async |argv: &[&str], tty| {
        let argv = argv.iter().map(|word| (*word).to_owned()).collect();
        engine.runtime.exec(&id, &Command::new(argv, false, tty)).await.unwrap()
    };
    let (out, err, code) = collect_output(run(&["/bin/sh", "-c", "echo out; echo err >&2; exit 3"], false).await).await;
    assert_eq!((&out[..], &err[..], code), (&b"out\n"[..], &b"err\n"[..], Some(3)));

    // Terminal output that resembles the header of a 2 GB frame is passed through unchanged.
    let looks_framed = ["/bin/sh", "-c", r"busybox stty raw; printf '\001\000\000\000\177\000\000\000end'"];
    let (out, _, code) = collect_output(run(&looks_framed, true).await).await;
    assert_eq!((&out[..], code), (&b"\x01\0\0\0\x7f\0\0\0end"[..], Some(0)));

    let much = ["busybox", "dd", "if=/bin/busybox", "bs=64k"];
    let (out, _, code) = collect_output(run(&much, false).await).await;
    assert!(out == std::fs::read("/usr/bin/busybox").unwrap(), "received {} bytes", out.len());
    assert_eq!(code, Some(0));

    // The error appears in the command's output, as with `docker exec`.
    let (out, _, code) = collect_output(run(&["nothing-like-it"], false).await).await;
    assert!(String::from_utf8_lossy(&out).contains("executable file not found"), "{}", String::from_utf8_lossy(&out));
    assert!(matches!(code, Some(126 | 127)), "{code:?}");
}

/// Waits until a process matching `words` is, or is not, running in a container.
async fn until_listed(engine: &TestEngine, id: &str, words: &str, runs: bool) {
    let listed = async {
        loop {
            let ps = ["busybox", "ps"].map(str::to_owned).into();
            let listed = engine.runtime.exec(id, &Command::new(ps, false, false)).await.unwrap();
            let (listed, _, code) = collect_output(listed).await;
            let listed = String::from_utf8_lossy(&listed);
            assert!(code == Some(0) && listed.contains("busybox ps"), "{listed}");
            if listed.contains(words) == runs {
                return;
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(60), listed).await.unwrap();
}

#[tokio::test]
async fn docker_disconnect_kills_only_terminal_commands() {
    let engine = TestEngine::start().await;
    let id = container(&engine, |_| {}, IDLE_SCRIPT).await;
    let run = async |seconds: &str, tty| {
        let argv = ["busybox", "sleep", seconds].map(str::to_owned).into();
        engine.runtime.exec(&id, &Command::new(argv, true, tty)).await.unwrap()
    };
    let processes = [run("618", false).await, run("617", true).await];
    until_listed(&engine, &id, "sleep 618", true).await;
    until_listed(&engine, &id, "sleep 617", true).await;
    drop(processes);
    until_listed(&engine, &id, "sleep 617", false).await;
    until_listed(&engine, &id, "sleep 618", true).await;
}

#[tokio::test]
async fn docker_timed_out_probe_leaves_no_processes() {
    let engine = TestEngine::start().await;
    let id = container(&engine, |_| {}, IDLE_SCRIPT).await;
    let script = "busybox sleep 613 & busybox sleep 613";
    let check = ProbeHandler::Exec { command: ["/bin/sh", "-c", script].map(str::to_owned).into() };
    let result = engine.runtime.check(&id, std::net::Ipv4Addr::LOCALHOST, &check, Duration::from_secs(1)).await;
    assert_eq!(result.unwrap().unwrap_err().to_string(), "command timed out after 1 s");
    until_listed(&engine, &id, "613", false).await;

    let quick = ProbeHandler::Exec { command: ["/bin/sh", "-c", "echo why; exit 3"].map(str::to_owned).into() };
    let result = engine.runtime.check(&id, std::net::Ipv4Addr::LOCALHOST, &quick, Duration::from_secs(60)).await;
    assert_eq!(result.unwrap().unwrap_err().to_string(), "exit code 3: why");
}

#[tokio::test]
async fn docker_terminal_resize_is_applied() {
    let engine = TestEngine::start().await;
    let id = container(&engine, |_| {}, IDLE_SCRIPT).await;
    let script =
        "while [ \"$(busybox stty size 2>/dev/null)\" != '33 111' ]; do busybox sleep 0.1; done; busybox stty size";
    let argv = ["/bin/sh", "-c", script].map(str::to_owned).into();
    let process = engine.runtime.exec(&id, &Command::new(argv, true, true)).await.unwrap();
    engine.runtime.resize(&process.id, TerminalSize { columns: 111, rows: 33 }).await.unwrap();
    assert_eq!(collect_output(process).await, (b"33 111\r\n".to_vec(), Vec::new(), Some(0)));
}

#[tokio::test]
async fn docker_ctrl_p_is_forwarded_immediately() {
    let engine = TestEngine::start().await;
    let id = container(&engine, |_| {}, IDLE_SCRIPT).await;
    let argv = ["/bin/sh", "-c", "busybox stty raw -echo; echo; busybox cat"].map(str::to_owned).into();
    let mut process = engine.runtime.exec(&id, &Command::new(argv, true, true)).await.unwrap();
    let mut next = async || tokio::time::timeout(Duration::from_secs(60), process.output.next()).await.unwrap();
    assert_eq!(next().await, Some(Ok(Output::Stdout("\n".into()))));
    process.stdin.write_all(b"\x10").await.unwrap();
    assert_eq!(next().await, Some(Ok(Output::Stdout("\x10".into()))), "Ctrl-P");
}

#[tokio::test]
async fn docker_first_attach_closes_stdin_once() {
    let engine = TestEngine::start().await;
    let reads = |spec: &mut ContainerSpec| (spec.stdin, spec.stdin_once) = (true, true);
    let id = container(&engine, reads, "busybox cat; echo that was all").await;
    let mut process = engine.runtime.attach(&id, true).await.unwrap();
    process.stdin.write_all(b"some words\n").await.unwrap();
    process.stdin.shutdown().await.unwrap();
    let (out, _, code) = collect_output(process).await;
    assert_eq!((&out[..], code), (&b"some words\nthat was all\n"[..], None));
    let refused = engine.runtime.attach("0123456789ab", false).await;
    assert!(matches!(refused, Err(RuntimeError::NotFound(_))));
}

#[tokio::test]
async fn frames_are_chunked_and_truncation_is_an_error() {
    let frame = |stream: u8, text: &[u8]| {
        let length = u32::try_from(text.len()).unwrap().to_be_bytes();
        [&[stream, 0, 0, 0], &length[..], text].concat()
    };
    let long = vec![b'x'; 3 * BUFFER];
    let bytes = [frame(1, b"one"), frame(1, b""), frame(2, &long), frame(1, b"two")].concat();
    let all: Vec<_> = output_stream(std::io::Cursor::new(bytes.clone()), false).collect().await;
    assert_eq!(all[0], Ok(Output::Stdout("one".into())));
    let of_error = all.iter().filter_map(|output| match output {
        Ok(Output::Stderr(bytes)) => Some(bytes.len()),
        _ => None,
    });
    let sizes: Vec<_> = of_error.collect();
    assert!(sizes.iter().sum::<usize>() == long.len() && sizes.iter().all(|size| *size <= BUFFER), "{sizes:?}");
    assert_eq!(all.last(), Some(&Ok(Output::Stdout("two".into()))));
    let cut: Vec<_> = output_stream(std::io::Cursor::new(bytes[..bytes.len() - 1].to_vec()), false).collect().await;
    assert!(cut.last().unwrap().is_err());
}

#[tokio::test]
async fn docker_copied_files_belong_to_container_user() {
    let engine = TestEngine::start().await;
    let id = container(&engine, |spec| spec.user = Some("1000:50".into()), IDLE_SCRIPT).await;
    let archive = scratch(&[("/key", &[7; 5000])]).unwrap();
    let pieces = |length: usize| archive[..length].chunks(100).map(|piece| Ok(Bytes::copy_from_slice(piece)));
    let whole: Vec<_> = pieces(archive.len()).collect();
    engine.runtime.write_files(&id, "/dev/shm", CopyRights::User, stream::iter(whole).boxed()).await.unwrap();
    let argv = ["busybox", "stat", "-c", "%u:%g %s", "/dev/shm/key"].map(str::to_owned).into();
    let result = collect_output(engine.runtime.exec(&id, &Command::new(argv, false, false)).await.unwrap()).await;
    assert_eq!(String::from_utf8_lossy(&result.0), "1000:50 5000\n");

    let closed = engine.runtime.write_files(&id, "/", CopyRights::User, stream::iter([Ok(archive.clone())]).boxed());
    let refused = closed.await.unwrap_err();
    assert!(refused.to_string().contains("Permission denied"), "{refused}");

    let broken: Vec<_> = pieces(3000).chain([Err(std::io::Error::other("the sender disconnected"))]).collect();
    assert!(engine.runtime.write_files(&id, "/dev/shm", CopyRights::User, stream::iter(broken).boxed()).await.is_err());
}

#[tokio::test]
async fn docker_command_without_input_reads_a_closed_pipe() {
    let engine = TestEngine::start().await;
    let id = container(&engine, |_| {}, IDLE_SCRIPT).await;
    let shell = |script: &str| Vec::from(["/bin/sh", "-c", script].map(str::to_owned));
    let run = async |command: Command| collect_output(engine.runtime.exec(&id, &command).await.unwrap()).await.2;
    let script = "[ -p /dev/stdin ] && busybox cat";
    assert_eq!(run(Command::new(shell(script), false, false)).await, Some(0));
    let handler = ProbeHandler::Exec { command: shell(script) };
    let checked = engine.runtime.check(&id, std::net::Ipv4Addr::LOCALHOST, &handler, QUERY_TIMEOUT).await;
    assert!(matches!(checked, Ok(Ok(_))), "{checked:?}");

    let mut detached = Command::new(shell(&format!("{script} && echo text && busybox touch /done")), false, false);
    detached.options.is_detached = true;
    assert_eq!(run(detached.clone()).await, Some(0));
    let wait = run(Command::new(shell("until [ -e /done ]; do busybox sleep 0.02; done"), false, false));
    assert_eq!(tokio::time::timeout(QUERY_TIMEOUT, wait).await, Ok(Some(0)));
    detached.argv = vec!["missing-program".to_owned()];
    let refused = engine.runtime.exec(&id, &detached).await.err().unwrap();
    assert!(refused.to_string().contains("missing-program"), "{refused}");
}
