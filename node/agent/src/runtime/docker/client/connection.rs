//! The way to the engine: a connection for each request, on which no more is read than its answer may have.
//!
//! The client library gathers an answer before it reads it. Of one that never ends it would gather all that fits into memory, for as long
//! as the request may take.
//!
//! Invariant: only what is passed on piece by piece may be longer than [`MOST`]; whatever else is longer ends there, and makes no sense.

use std::path::{Path, PathBuf};

use bollard::{API_DEFAULT_VERSION, BollardRequest, ClientVersion, Docker as Client, errors::Error as ClientError};
use hyper::{
    Request, Response,
    body::Incoming,
    client::conn::http1,
    header::{HOST, HeaderValue},
};
use hyper_util::rt::TokioIo;
use tokio::{
    io::{AsyncReadExt as _, join},
    net::UnixStream,
};
use tokio_util::task::TaskTracker;

use crate::runtime::docker::MAKE;

/// The most bytes of an answer that is gathered: many times what is told of all containers that a node can have. Events end there too, and
/// whoever follows them begins again.
const MOST: u64 = 16 << 20;

/// A client that speaks this version over a socket; without one, to ask for what is the same in all.
pub(crate) fn client(socket: &Path, version: Option<&ClientVersion>) -> Result<Client, ClientError> {
    let socket = socket.to_owned();
    let version_path = version.map_or_else(String::new, |version| format!("/v{version}"));
    let ask = move |request: BollardRequest| ask(socket.clone(), version_path.clone(), request);
    let version = version.unwrap_or(API_DEFAULT_VERSION);
    Client::connect_with_custom_transport(ask, Some("http://docker"), MAKE.as_secs(), version)
}

async fn ask(
    socket: PathBuf,
    version_path: String,
    request: BollardRequest,
) -> Result<Response<Incoming>, ClientError> {
    let most = if is_passed_on(request.uri().path()) { u64::MAX } else { MOST };
    let (reader, writer) = UnixStream::connect(socket).await?.into_split();
    let (mut sender, connection) = http1::handshake(TokioIo::new(join(reader.take(most), writer))).await?;
    // It ends with the answer, or when nobody reads that any more.
    TaskTracker::new().spawn(connection.with_upgrades());
    let (mut head, body) = request.into_parts();
    let path = head.uri.path_and_query().map(ToString::to_string).unwrap_or_default();
    // The client library leaves the version out, and an engine would speak its newest.
    let versioned = if path.starts_with(&version_path) { path } else { version_path + &path };
    head.uri = versioned.parse()?;
    head.headers.insert(HOST, HeaderValue::from_static("docker"));
    Ok(sender.send_request(Request::from_parts(head, body)).await?)
}

/// Whether an answer is passed on piece by piece: a log, files, an image, how far a pull is, what a command writes.
fn is_passed_on(path: &str) -> bool {
    let ends = ["/logs", "/archive", "/get", "/images/create", "/images/load"];
    ends.iter().any(|end| path.ends_with(end)) || (path.contains("/exec/") && path.ends_with("/start"))
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncBufReadExt as _, BufReader},
        net::UnixListener,
    };

    use super::*;

    #[tokio::test]
    async fn an_engine_is_told_which_version_is_spoken() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("docker.sock");
        let listener = UnixListener::bind(&socket).unwrap();
        let version = ClientVersion { major_version: 1, minor_version: 44 };
        for (version, asked) in [(Some(&version), "/v1.44/version"), (None, "/version")] {
            let client = client(&socket, version).unwrap();
            let hears = async {
                let mut line = String::new();
                BufReader::new(listener.accept().await.unwrap().0).read_line(&mut line).await.unwrap();
                line
            };
            let (heard, answer) = tokio::join!(hears, client.version());
            assert_eq!(heard, format!("GET {asked} HTTP/1.1\r\n"));
            assert!(answer.is_err(), "it hung up");
        }
    }

    #[test]
    fn only_what_has_no_natural_end_may_be_as_long_as_it_likes() {
        for path in ["/v1.41/containers/1/logs", "/v1.41/exec/1/start", "/v1.41/images/create", "/v1.41/images/a/get"] {
            assert!(is_passed_on(path), "{path}");
        }
        for path in ["/v1.41/containers/json", "/v1.41/containers/create", "/v1.41/containers/1/start", "/v1.41/events"]
        {
            assert!(!is_passed_on(path), "{path}");
        }
    }
}
