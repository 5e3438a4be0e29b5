//! Minimal Docker Engine API client for a host's socket.
//!
//! HTTP/1.0 is sufficient: a response ends with its connection, and events arrive one per line.
//! Every wait for a response has a timeout.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use quorate_tests::{e2e::machine::DEV_STATE_DIR, error::BoxError};
use serde_json::Value;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::UnixStream,
    time::timeout,
};

/// Timeout for a response. An engine that leaves a Swarm stops all of its containers first.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);

/// Client for one Docker Engine.
#[derive(Debug, Clone)]
pub(crate) struct DockerClient(PathBuf);

impl DockerClient {
    /// Returns a client for the engine of `host`.
    pub(crate) fn for_host(host: &str) -> Self {
        Self(Path::new(DEV_STATE_DIR).join(host).join("docker.sock"))
    }

    /// Sends a `GET` request.
    pub(crate) async fn get(&self, path: &str) -> Result<Value, BoxError> {
        self.call("GET", path, &Value::Null).await
    }

    /// Sends a `POST` request. `Null` sends no body.
    pub(crate) async fn post(&self, path: &str, body: &Value) -> Result<Value, BoxError> {
        self.call("POST", path, body).await
    }

    async fn call(&self, method: &str, path: &str, body: &Value) -> Result<Value, BoxError> {
        let response = async {
            let (mut stream, mut response) = (self.request(method, path, body).await?, String::new());
            stream.read_to_string(&mut response).await?;
            Ok::<_, BoxError>(response)
        };
        let describe = || format!("{method} {path} at {}", self.0.display());
        let response =
            timeout(RESPONSE_TIMEOUT, response).await.map_err(|_| format!("{}: no response", describe()))??;
        let (head, body) = response.split_once("\r\n\r\n").unwrap_or((&response, ""));
        if head.split(' ').nth(1).is_none_or(|status| !status.starts_with('2')) {
            return Err(format!("{}: {} {}", describe(), head.lines().next().unwrap_or_default(), body.trim()).into());
        }
        Ok(if body.trim().is_empty() { Value::Null } else { serde_json::from_str(body)? })
    }

    /// Sends a request and returns the stream with the unread response.
    pub(crate) async fn request(&self, method: &str, path: &str, body: &Value) -> Result<UnixStream, BoxError> {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let length = body.len();
        let head = format!("{method} {path} HTTP/1.0\r\nHost: docker\r\nContent-Type: application/json\r\n");
        let mut stream = UnixStream::connect(&self.0).await?;
        stream.write_all(format!("{head}Content-Length: {length}\r\n\r\n{body}").as_bytes()).await?;
        Ok(stream)
    }
}
