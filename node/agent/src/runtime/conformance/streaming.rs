//! What callers are connected with: a command, a main process, the files of a container, a port of a pod.

use std::{
    io::{self, Read as _},
    net::Ipv4Addr,
    path::PathBuf,
    time::Duration,
};

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use quorate_proto::rpc::streaming::TerminalSize;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    time::timeout,
};

use crate::{
    pod::cgroup_limits::Limits,
    runtime::{Command, LogLines, Output, Process, ProcessId, Runtime, RuntimeError, docker::scratch},
};

/// How long anybody is waited for.
const WITHIN: Duration = Duration::from_secs(60);
/// What is said to whoever says it back.
const WORDS: &[u8] = b"there and back\n";
const SIZE: TerminalSize = TerminalSize { columns: 80, rows: 24 };

/// What a process says next; `None`: it has said all.
async fn next(process: &mut Process) -> Option<Output> {
    timeout(WITHIN, process.output.next()).await.unwrap().transpose().unwrap()
}

/// What a process writes when it is sent this and no more, and how it ends.
pub(super) async fn speak(mut process: Process, says: &[u8]) -> (String, Option<i32>) {
    process.stdin.write_all(says).await.unwrap();
    process.stdin.shutdown().await.unwrap();
    let (mut written, mut code) = (Vec::new(), None);
    while let Some(output) = next(&mut process).await {
        match output {
            Output::Stdout(bytes) | Output::Stderr(bytes) => written.extend_from_slice(&bytes),
            Output::Exited(with) => code = Some(with),
        }
    }
    (String::from_utf8(written).unwrap(), code)
}

/// A command reads what it is sent, and tells how it ended; so does one that reads nothing. A terminal is given a size.
/// `speaks`: a command that writes what it reads, and ends with 4.
pub(super) async fn commands_conform(runtime: &dyn Runtime, id: &str, ended: &str, speaks: &[String]) {
    let command = |stdin, tty| Command { words: speaks.to_vec(), stdin, tty };
    let (said, code) = speak(runtime.exec(id, &command(true, false)).await.unwrap(), WORDS).await;
    assert!(said.as_bytes().ends_with(WORDS), "{said}");
    assert_eq!(code, Some(4));
    assert_eq!(speak(runtime.exec(id, &command(false, false)).await.unwrap(), b"").await.1, Some(4));

    let at_terminal = runtime.exec(id, &command(true, true)).await.unwrap();
    runtime.resize(&at_terminal.id, SIZE).await.unwrap();

    assert!(runtime.exec(ended, &command(false, false)).await.is_err(), "nothing runs in what has ended");
    assert!(runtime.resize(&ProcessId::Main(ended.to_owned()), SIZE).await.is_err());
}

/// A main process hears whoever joins it, and goes on without them. This one says back what it reads.
pub(super) async fn main_processes_conform(runtime: &dyn Runtime, id: &str) {
    let mut joined = runtime.attach(id, true).await.unwrap();
    joined.stdin.write_all(WORDS).await.unwrap();
    let mut heard = Vec::new();
    while !heard.ends_with(WORDS) {
        if let Output::Stdout(bytes) = next(&mut joined).await.unwrap() {
            heard.extend_from_slice(&bytes);
        }
    }
    assert_eq!(speak(joined, b"").await, (String::new(), None));
    assert_eq!(runtime.any_lives(&[id.to_owned()]).await, Ok(true));
}

/// What is at a path of a container: itself, and all that is in it.
async fn read(runtime: &dyn Runtime, id: &str, path: &str) -> Result<Vec<(PathBuf, String)>, RuntimeError> {
    let parts: Vec<Bytes> = runtime.read_files(id, path).await?.try_collect().await?;
    let archive: Vec<u8> = parts.into_iter().flatten().collect();
    let mut archive = tar::Archive::new(archive.as_slice());
    let mut found = Vec::new();
    for entry in archive.entries().unwrap() {
        let (mut entry, mut text) = (entry.unwrap(), String::new());
        entry.read_to_string(&mut text).unwrap();
        found.push((entry.path().unwrap().into_owned(), text));
    }
    Ok(found)
}

async fn write(runtime: &dyn Runtime, id: &str, path: &str, parts: Vec<io::Result<Bytes>>) -> Result<(), RuntimeError> {
    runtime.write_files(id, path, stream::iter(parts).boxed()).await
}

fn greeting() -> Bytes {
    scratch(&[("site/greeting", b"good day")]).unwrap()
}

/// What is copied into a container can be copied out of it, a directory with all that is in it.
pub(super) async fn copies_conform(runtime: &dyn Runtime, id: &str) {
    write(runtime, id, "/", vec![Ok(greeting())]).await.unwrap();
    let [directory, inside, alone] = [("site", ""), ("site/greeting", "good day"), ("greeting", "good day")]
        .map(|(path, text)| (PathBuf::from(path), text.to_owned()));
    assert_eq!(read(runtime, id, "/site").await.unwrap(), [directory, inside]);
    assert_eq!(read(runtime, id, "/site/greeting").await.unwrap(), [alone]);

    let (from, to) = (read(runtime, id, "/gone").await, write(runtime, id, "/gone", vec![Ok(greeting())]).await);
    assert!(matches!(from, Err(RuntimeError::NotFound(_))), "{from:?}");
    assert!(matches!(to, Err(RuntimeError::NotFound(_))), "{to:?}");
    let broken = vec![Ok(greeting().slice(..700)), Err(io::ErrorKind::ConnectionAborted.into())];
    assert!(write(runtime, id, "/", broken).await.is_err(), "a part is not taken for the whole");
}

/// A pod is reached where it listens, and nowhere else: it answers on port 8080.
pub(super) async fn ports_conform(runtime: &dyn Runtime, holder: &str, address: Ipv4Addr) {
    let mut port = runtime.dial(holder, address, 8080).await.unwrap();
    port.write_all(b"GET /nothing HTTP/1.0\r\n\r\n").await.unwrap();
    port.shutdown().await.unwrap();
    let mut answer = Vec::new();
    timeout(WITHIN, port.read_to_end(&mut answer)).await.unwrap().unwrap();
    assert!(!answer.is_empty());
    assert!(runtime.dial(holder, address, 8081).await.is_err());
}

/// Whoever asks for a container that is not there learns that, whatever it was to do.
pub(super) async fn absence_conforms(runtime: &dyn Runtime, address: Ipv4Addr) {
    let id = "0123456789ab";
    let command = Command { words: vec!["/bin/sh".to_owned()], stdin: false, tty: false };
    let refused = [
        runtime.start(id).await.err(),
        runtime.limit(id, &Limits::default()).await.err(),
        runtime.consumed(id).await.err(),
        runtime.logs(id, &LogLines::default()).await.err(),
        runtime.exec(id, &command).await.err(),
        runtime.attach(id, false).await.err(),
        runtime.resize(&ProcessId::Main(id.to_owned()), SIZE).await.err(),
        read(runtime, id, "/").await.err(),
        write(runtime, id, "/", vec![Ok(greeting())]).await.err(),
        runtime.dial(id, address, 8080).await.err(),
    ];
    let is_told = |refused: &Option<RuntimeError>| matches!(refused, Some(RuntimeError::NotFound(_)));
    assert!(refused.iter().all(is_told), "{refused:#?}");
}
