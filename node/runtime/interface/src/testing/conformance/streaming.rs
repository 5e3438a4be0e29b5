//! Conformance tests for streaming: exec, attach, copy and port forwarding.

use std::{io, net::Ipv4Addr, path::PathBuf, time::Duration};

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use quorate_proto::rpc::streaming::TerminalSize;
use quorate_tar::{Dialect, Reader, as_path};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    time::timeout,
};

use crate::{
    Command, CopyRights, Limits, LogOptions, Output, Process, ProcessId, Runtime, RuntimeError, archive::scratch,
};

/// Timeout for every wait.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The payload sent to echoing processes.
const PAYLOAD: &[u8] = b"there and back\n";
const SIZE: TerminalSize = TerminalSize { columns: 80, rows: 24 };

/// Returns the next output of a process, or `None` at the end of the stream.
async fn next_output(process: &mut Process) -> Option<Output> {
    timeout(TIMEOUT, process.output.next()).await.unwrap().transpose().unwrap()
}

/// Sends `input` followed by EOF, and returns the process's output and exit code.
pub(super) async fn communicate(mut process: Process, input: &[u8]) -> (String, Option<i32>) {
    process.stdin.write_all(input).await.unwrap();
    process.stdin.shutdown().await.unwrap();
    let (mut written, mut code) = (Vec::new(), None);
    while let Some(output) = next_output(&mut process).await {
        match output {
            Output::Stdout(bytes) | Output::Stderr(bytes) => written.extend_from_slice(&bytes),
            Output::Exited(with) => code = Some(with),
        }
    }
    (String::from_utf8(written).unwrap(), code)
}

/// Checks that exec forwards stdin, reports the exit code with or without stdin, and can resize a
/// terminal.
///
/// `echo_command` must echo its input and exit with 4.
pub(super) async fn commands_conform(runtime: &dyn Runtime, id: &str, ended: &str, echo_command: &[String]) {
    let command = |stdin, tty| Command::new(echo_command.to_vec(), stdin, tty);
    let (echoed, code) = communicate(runtime.exec(id, &command(true, false)).await.unwrap(), PAYLOAD).await;
    assert!(echoed.as_bytes().ends_with(PAYLOAD), "{echoed}");
    assert_eq!(code, Some(4));
    assert_eq!(communicate(runtime.exec(id, &command(false, false)).await.unwrap(), b"").await.1, Some(4));

    let at_terminal = runtime.exec(id, &command(true, true)).await.unwrap();
    runtime.resize(&at_terminal.id, SIZE).await.unwrap();

    assert!(runtime.exec(ended, &command(false, false)).await.is_err(), "exec should fail in an exited container");
    assert!(runtime.resize(&ProcessId::Main(ended.to_owned()), SIZE).await.is_err());
}

/// Checks that a main process receives an attached client's input and keeps running after it
/// detaches. The process must echo its input.
pub(super) async fn main_processes_conform(runtime: &dyn Runtime, id: &str) {
    let mut joined = runtime.attach(id, true).await.unwrap();
    joined.stdin.write_all(PAYLOAD).await.unwrap();
    let mut received = Vec::new();
    while !received.ends_with(PAYLOAD) {
        if let Output::Stdout(bytes) = next_output(&mut joined).await.unwrap() {
            received.extend_from_slice(&bytes);
        }
    }
    assert_eq!(communicate(joined, b"").await, (String::new(), None));
    assert_eq!(runtime.is_any_alive(&[id.to_owned()]).await, Ok(true));
}

/// Returns the entries at a path in a container, recursively.
async fn read(runtime: &dyn Runtime, id: &str, path: &str) -> Result<Vec<(PathBuf, String)>, RuntimeError> {
    let parts: Vec<Bytes> = runtime.read_files(id, path, CopyRights::User).await?.try_collect().await?;
    let archive: Vec<u8> = parts.into_iter().flatten().collect();
    let mut reader = Reader::new(archive.as_slice(), Dialect::Go);
    let mut found = Vec::new();
    while let Some(entry) = reader.next_entry().unwrap() {
        found.push((as_path(&entry.path).to_owned(), io::read_to_string(&mut reader).unwrap()));
    }
    Ok(found)
}

async fn write(runtime: &dyn Runtime, id: &str, path: &str, parts: Vec<io::Result<Bytes>>) -> Result<(), RuntimeError> {
    runtime.write_files(id, path, CopyRights::User, stream::iter(parts).boxed()).await
}

fn greeting() -> Bytes {
    scratch(&[("site/greeting", b"good day")]).unwrap()
}

/// Checks that files copied into a container can be copied out again, including whole directories.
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
    assert!(write(runtime, id, "/", broken).await.is_err(), "a truncated archive should be rejected");
}

/// Checks that a pod is reachable only on the port that it listens on, 8080.
pub(super) async fn ports_conform(runtime: &dyn Runtime, sandbox: &str, address: Ipv4Addr) {
    let mut port = runtime.dial(sandbox, address, 8080).await.unwrap();
    port.write_all(b"GET /nothing HTTP/1.0\r\n\r\n").await.unwrap();
    port.shutdown().await.unwrap();
    let mut response = Vec::new();
    timeout(TIMEOUT, port.read_to_end(&mut response)).await.unwrap().unwrap();
    assert!(!response.is_empty());
    assert!(runtime.dial(sandbox, address, 8081).await.is_err());
}

/// Checks that every operation on a missing container returns `NotFound`.
pub(super) async fn absence_conforms(runtime: &dyn Runtime, address: Ipv4Addr) {
    let id = "0123456789ab";
    let command = Command::new(vec!["/bin/sh".to_owned()], false, false);
    let errors = [
        runtime.start(id).await.err(),
        runtime.update_limits(id, &Limits::default()).await.err(),
        runtime.container_stats(id).await.err(),
        runtime.logs(id, &LogOptions::default()).await.err(),
        runtime.exec(id, &command).await.err(),
        runtime.attach(id, false).await.err(),
        runtime.resize(&ProcessId::Main(id.to_owned()), SIZE).await.err(),
        read(runtime, id, "/").await.err(),
        write(runtime, id, "/", vec![Ok(greeting())]).await.err(),
        runtime.dial(id, address, 8080).await.err(),
    ];
    let is_not_found = |errors: &Option<RuntimeError>| matches!(errors, Some(RuntimeError::NotFound(_)));
    assert!(errors.iter().all(is_not_found), "{errors:#?}");
}
