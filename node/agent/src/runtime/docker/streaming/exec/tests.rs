use tokio::io::AsyncWriteExt as _;

use super::*;
use crate::{
    probe::Check,
    runtime::{
        ContainerSpec, HolderSpec, PodRef, Runtime as _,
        docker::{scratch, tests::Engine},
    },
};

/// Tests share the machine's engine, where names are unique.
fn uid(engine: &Engine) -> String {
    format!("uid-{}", engine.runtime.config.cluster)
}

fn spec(engine: &Engine, holder: &str, script: &str) -> ContainerSpec {
    let words = ["/bin/sh", "-c", script];
    ContainerSpec {
        name: "app".into(),
        namespace: "shop".into(),
        pod: "web".into(),
        uid: uid(engine),
        hash: "0123abcd".into(),
        holder: holder.into(),
        image: engine.image.clone(),
        command: words.map(str::to_owned).into(),
        ..ContainerSpec::default()
    }
}

/// A container that runs, with a terminal or standard input if it is to have them.
async fn container(engine: &Engine, change: impl FnOnce(&mut ContainerSpec), script: &str) -> String {
    let pod = PodRef { namespace: "shop".into(), name: "web".into(), uid: uid(engine) };
    let holder = HolderSpec {
        pod,
        attempt: 0,
        grace: Duration::from_secs(1),
        host_network: false,
        hostname: "web".into(),
        domain: None,
        dns: None,
        hosts: Vec::new(),
        sysctls: std::collections::BTreeMap::new(),
        share_processes: false,
    };
    engine.runtime.start_holder(&holder).await.unwrap();
    let holder = engine.runtime.list().await.unwrap().remove(0).id;
    let mut spec = spec(engine, &holder, script);
    spec.limits.cpu_shares = 2;
    change(&mut spec);
    let id = engine.runtime.create(&spec).await.unwrap();
    engine.runtime.start(&id).await.unwrap();
    id
}

/// What a process writes until it ends: to its standard output, and to its standard error; and its exit code.
async fn heard(process: Process) -> (Vec<u8>, Vec<u8>, Option<i32>) {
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

const WAITS: &str = "while :; do busybox sleep 0.1; done";

#[tokio::test]
async fn every_byte_of_a_command_arrives_with_and_without_a_terminal() {
    let engine = Engine::start().await;
    let id = container(&engine, |_| {}, WAITS).await;
    let run = async |words: &[&str], tty| {
        let words = words.iter().map(|word| (*word).to_owned()).collect();
        engine.runtime.exec(&id, &Command { words, stdin: false, tty }).await.unwrap()
    };
    let (out, err, code) = heard(run(&["/bin/sh", "-c", "echo out; echo err >&2; exit 3"], false).await).await;
    assert_eq!((&out[..], &err[..], code), (&b"out\n"[..], &b"err\n"[..], Some(3)));

    // What looks like the head of a frame of two gigabytes is written to a terminal as it is.
    let looks_framed = ["/bin/sh", "-c", r"busybox stty raw; printf '\001\000\000\000\177\000\000\000end'"];
    let (out, _, code) = heard(run(&looks_framed, true).await).await;
    assert_eq!((&out[..], code), (&b"\x01\0\0\0\x7f\0\0\0end"[..], Some(0)));

    let much = ["busybox", "dd", "if=/bin/busybox", "bs=64k"];
    let (out, _, code) = heard(run(&much, false).await).await;
    assert!(out == std::fs::read("/usr/bin/busybox").unwrap(), "{} bytes came", out.len());
    assert_eq!(code, Some(0));

    // It says so itself, as with `docker exec`.
    let (out, _, code) = heard(run(&["nothing-like-it"], false).await).await;
    assert!(String::from_utf8_lossy(&out).contains("executable file not found"), "{}", String::from_utf8_lossy(&out));
    assert!(matches!(code, Some(126 | 127)), "{code:?}");
}

/// Waits until a command with these words runs in a container, or none does.
async fn until_listed(engine: &Engine, id: &str, words: &str, runs: bool) {
    let listed = async {
        loop {
            let ps = ["busybox", "ps"].map(str::to_owned).into();
            let listed = engine.runtime.exec(id, &Command { words: ps, stdin: false, tty: false }).await.unwrap();
            let (listed, _, code) = heard(listed).await;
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
async fn a_command_at_a_terminal_ends_when_that_is_gone_and_any_other_goes_on() {
    let engine = Engine::start().await;
    let id = container(&engine, |_| {}, WAITS).await;
    let run = async |seconds: &str, tty| {
        let words = ["busybox", "sleep", seconds].map(str::to_owned).into();
        engine.runtime.exec(&id, &Command { words, stdin: true, tty }).await.unwrap()
    };
    let speaks = [run("618", false).await, run("617", true).await];
    until_listed(&engine, &id, "sleep 618", true).await;
    until_listed(&engine, &id, "sleep 617", true).await;
    drop(speaks);
    until_listed(&engine, &id, "sleep 617", false).await;
    until_listed(&engine, &id, "sleep 618", true).await;
}

#[tokio::test]
async fn a_check_that_takes_too_long_leaves_nothing_behind_in_its_container() {
    let engine = Engine::start().await;
    let id = container(&engine, |_| {}, WAITS).await;
    let script = "busybox sleep 613 & busybox sleep 613";
    let check = Check::Exec { command: ["/bin/sh", "-c", script].map(str::to_owned).into() };
    let asked = engine.runtime.check(&id, std::net::Ipv4Addr::LOCALHOST, &check, Duration::from_secs(1)).await;
    assert_eq!(asked.unwrap().unwrap_err(), "command timed out after 1 s");
    until_listed(&engine, &id, "613", false).await;

    let quick = Check::Exec { command: ["/bin/sh", "-c", "echo why; exit 3"].map(str::to_owned).into() };
    let asked = engine.runtime.check(&id, std::net::Ipv4Addr::LOCALHOST, &quick, Duration::from_secs(60)).await;
    assert_eq!(asked.unwrap().unwrap_err(), "exit code 3: why");
}

#[tokio::test]
async fn a_terminal_has_the_size_it_is_told() {
    let engine = Engine::start().await;
    let id = container(&engine, |_| {}, WAITS).await;
    let script =
        "while [ \"$(busybox stty size 2>/dev/null)\" != '33 111' ]; do busybox sleep 0.1; done; busybox stty size";
    let words = ["/bin/sh", "-c", script].map(str::to_owned).into();
    let process = engine.runtime.exec(&id, &Command { words, stdin: true, tty: true }).await.unwrap();
    engine.runtime.resize(&process.id, TerminalSize { columns: 111, rows: 33 }).await.unwrap();
    assert_eq!(heard(process).await, (b"33 111\r\n".to_vec(), Vec::new(), Some(0)));
}

#[tokio::test]
async fn a_key_is_not_held_back_until_the_next_one() {
    let engine = Engine::start().await;
    let id = container(&engine, |_| {}, WAITS).await;
    let words = ["/bin/sh", "-c", "busybox stty raw -echo; echo; busybox cat"].map(str::to_owned).into();
    let mut process = engine.runtime.exec(&id, &Command { words, stdin: true, tty: true }).await.unwrap();
    let mut next = async || tokio::time::timeout(Duration::from_secs(60), process.output.next()).await.unwrap();
    assert_eq!(next().await, Some(Ok(Output::Stdout("\n".into()))));
    process.stdin.write_all(b"\x10").await.unwrap();
    assert_eq!(next().await, Some(Ok(Output::Stdout("\x10".into()))), "Ctrl-P");
}

#[tokio::test]
async fn the_first_who_attaches_closes_what_a_container_reads_once() {
    let engine = Engine::start().await;
    let reads = |spec: &mut ContainerSpec| (spec.stdin, spec.stdin_once) = (true, true);
    let id = container(&engine, reads, "busybox cat; echo that was all").await;
    let mut process = engine.runtime.attach(&id, true).await.unwrap();
    process.stdin.write_all(b"some words\n").await.unwrap();
    process.stdin.shutdown().await.unwrap();
    let (out, _, code) = heard(process).await;
    assert_eq!((&out[..], code), (&b"some words\nthat was all\n"[..], None));
    let refused = engine.runtime.attach("0123456789ab", false).await;
    assert!(matches!(refused, Err(RuntimeError::NotFound(_))));
}

#[tokio::test]
async fn what_is_framed_is_read_in_pieces_and_an_end_inside_a_frame_is_told() {
    let frame = |stream: u8, text: &[u8]| {
        let length = u32::try_from(text.len()).unwrap().to_be_bytes();
        [&[stream, 0, 0, 0], &length[..], text].concat()
    };
    let long = vec![b'x'; 3 * BUFFER];
    let bytes = [frame(1, b"one"), frame(1, b""), frame(2, &long), frame(1, b"two")].concat();
    let all: Vec<_> = written(std::io::Cursor::new(bytes.clone()), false).collect().await;
    assert_eq!(all[0], Ok(Output::Stdout("one".into())));
    let of_error = all.iter().filter_map(|output| match output {
        Ok(Output::Stderr(bytes)) => Some(bytes.len()),
        _ => None,
    });
    let sizes: Vec<_> = of_error.collect();
    assert!(sizes.iter().sum::<usize>() == long.len() && sizes.iter().all(|size| *size <= BUFFER), "{sizes:?}");
    assert_eq!(all.last(), Some(&Ok(Output::Stdout("two".into()))));
    let cut: Vec<_> = written(std::io::Cursor::new(bytes[..bytes.len() - 1].to_vec()), false).collect().await;
    assert!(cut.last().unwrap().is_err());
}

#[tokio::test]
async fn what_is_copied_into_a_container_belongs_to_whom_it_runs_as() {
    let engine = Engine::start().await;
    let id = container(&engine, |spec| spec.user = Some("1000:50".into()), WAITS).await;
    let archive = scratch(&[("/key", &[7; 5000])]).unwrap();
    let pieces = |length: usize| archive[..length].chunks(100).map(|piece| Ok(Bytes::copy_from_slice(piece)));
    let whole: Vec<_> = pieces(archive.len()).collect();
    engine.runtime.write_files(&id, "/", stream::iter(whole).boxed()).await.unwrap();
    let words = ["busybox", "stat", "-c", "%u:%g %s", "/key"].map(str::to_owned).into();
    let said = heard(engine.runtime.exec(&id, &Command { words, stdin: false, tty: false }).await.unwrap()).await;
    assert_eq!(String::from_utf8_lossy(&said.0), "1000:50 5000\n");

    let broken: Vec<_> = pieces(3000).chain([Err(std::io::Error::other("its sender is gone"))]).collect();
    assert!(engine.runtime.write_files(&id, "/", stream::iter(broken).boxed()).await.is_err());
}
