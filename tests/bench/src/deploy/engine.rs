//! A host's Docker Engine, asked over its socket.
//!
//! HTTP/1.0 is enough: an answer ends with its connection, and events come one a line.
//!
//! Invariant: no answer is waited for without end.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use quorate_tests::{e2e::machine::STATE, stores::Failure};
use serde_json::Value;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::UnixStream,
    time::timeout,
};

/// How long an engine may take to answer: one that leaves a Swarm ends all of its containers first.
const ANSWER: Duration = Duration::from_secs(120);

/// An engine.
#[derive(Debug, Clone)]
pub(crate) struct Engine(PathBuf);

impl Engine {
    /// The engine of a host.
    pub(crate) fn of(host: &str) -> Self {
        Self(Path::new(STATE).join(host).join("docker.sock"))
    }

    /// Reads something.
    pub(crate) async fn get(&self, path: &str) -> Result<Value, Failure> {
        self.ask("GET", path, &Value::Null).await
    }

    /// Has something done; `Null` is no body.
    pub(crate) async fn post(&self, path: &str, body: &Value) -> Result<Value, Failure> {
        self.ask("POST", path, body).await
    }

    async fn ask(&self, method: &str, path: &str, body: &Value) -> Result<Value, Failure> {
        let answer = async {
            let (mut stream, mut answer) = (self.request(method, path, body).await?, String::new());
            stream.read_to_string(&mut answer).await?;
            Ok::<_, Failure>(answer)
        };
        let what = || format!("{method} {path} at {}", self.0.display());
        let answer = timeout(ANSWER, answer).await.map_err(|_| format!("{}: no answer", what()))??;
        let (head, body) = answer.split_once("\r\n\r\n").unwrap_or((&answer, ""));
        if head.split(' ').nth(1).is_none_or(|status| !status.starts_with('2')) {
            return Err(format!("{}: {} {}", what(), head.lines().next().unwrap_or_default(), body.trim()).into());
        }
        Ok(if body.trim().is_empty() { Value::Null } else { serde_json::from_str(body)? })
    }

    /// Sends a request; the answer is still to be read.
    pub(crate) async fn request(&self, method: &str, path: &str, body: &Value) -> Result<UnixStream, Failure> {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let length = body.len();
        let head = format!("{method} {path} HTTP/1.0\r\nHost: docker\r\nContent-Type: application/json\r\n");
        let mut stream = UnixStream::connect(&self.0).await?;
        stream.write_all(format!("{head}Content-Length: {length}\r\n\r\n{body}").as_bytes()).await?;
        Ok(stream)
    }
}
