//! The life of one registration socket: the handshake, its retries, and the deregistration.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use quorate_proto::limits::backoff::Backoff;
use thiserror::Error;
use tokio_util::sync::CancellationToken;

use super::{Handler, Handlers, Plugin, Refusal};
use crate::grpc::{Client, Status};

pub(super) const GET_INFO: &str = "/pluginregistration.Registration/GetInfo";
pub(super) const NOTIFY_STATUS: &str = "/pluginregistration.Registration/NotifyRegistrationStatus";

const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The first retry is quick, because a socket appears just before its server listens.
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(50);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(30);

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct PluginInfo {
    #[prost(string, tag = "1")]
    pub(super) plugin_type: String,
    #[prost(string, tag = "2")]
    pub(super) name: String,
    /// Empty if the plugin's service is on the registration socket.
    #[prost(string, tag = "3")]
    pub(super) endpoint: String,
    #[prost(string, repeated, tag = "4")]
    pub(super) supported_versions: Vec<String>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct RegistrationStatus {
    #[prost(bool, tag = "1")]
    pub(super) plugin_registered: bool,
    #[prost(string, tag = "2")]
    pub(super) error: String,
}

#[derive(Debug, Error)]
enum HandshakeError {
    #[error("the plugin did not describe itself: {0}")]
    GetInfo(Status),
    #[error("the plugin was refused: {0}")]
    Refused(Refusal),
    #[error("the plugin did not acknowledge its registration: {0}")]
    Notify(Status),
}

/// A plugin that its handler has accepted.
struct Registered {
    plugin: Plugin,
    handler: Arc<dyn Handler>,
}

/// Keeps the plugin at `socket` registered until `removed` is cancelled. Returns `socket`.
pub(super) async fn run(socket: PathBuf, handlers: Arc<Handlers>, removed: CancellationToken) -> PathBuf {
    let mut backoff = Backoff::new(FIRST_RETRY_DELAY, MAX_RETRY_DELAY);
    let mut last_cause = String::new();
    while !removed.is_cancelled() {
        match register(&socket, &handlers).await {
            Ok(Registered { plugin, handler }) => {
                tracing::info!(name = ?plugin.name, ?socket, "registered a plugin");
                removed.cancelled().await;
                handler.deregister(&plugin).await;
                tracing::info!(name = ?plugin.name, ?socket, "deregistered a plugin");
            }
            Err(error) => {
                // The socket of a plugin that has crashed may stay for good.
                let cause = error.to_string();
                if cause != last_cause {
                    tracing::warn!(?socket, ?cause, "failed to register a plugin");
                    last_cause = cause;
                }
                removed.run_until_cancelled(tokio::time::sleep(backoff.next_delay())).await;
            }
        }
    }
    socket
}

async fn register(socket: &Path, handlers: &Handlers) -> Result<Registered, HandshakeError> {
    let client = Client::new(socket);
    let info: PluginInfo = client.call(GET_INFO, &(), CALL_TIMEOUT).await.map_err(HandshakeError::GetInfo)?;
    let accepted = offer(info, socket, handlers).await;
    let status = RegistrationStatus {
        plugin_registered: accepted.is_ok(),
        error: accepted.as_ref().err().map(ToString::to_string).unwrap_or_default(),
    };
    let notified: Result<(), Status> = client.call(NOTIFY_STATUS, &status, CALL_TIMEOUT).await;
    // A refused plugin may exit without a response, so the refusal is the better cause.
    let registered = accepted.map_err(HandshakeError::Refused)?;
    if let Err(status) = notified {
        registered.handler.deregister(&registered.plugin).await;
        return Err(HandshakeError::Notify(status));
    }
    Ok(registered)
}

/// Passes a plugin to the handler of its type.
async fn offer(info: PluginInfo, socket: &Path, handlers: &Handlers) -> Result<Registered, Refusal> {
    let Some(handler) = handlers.get(info.plugin_type.as_str()).cloned() else {
        let supported = handlers.keys().copied().collect::<Vec<_>>().join(", ");
        return Err(Refusal(format!("the node supports the plugin types {supported}, not `{}`", info.plugin_type)));
    };
    let endpoint = if info.endpoint.is_empty() { socket.to_owned() } else { PathBuf::from(info.endpoint) };
    let plugin = Plugin { name: info.name, endpoint, versions: info.supported_versions, socket: socket.to_owned() };
    handler.register(&plugin).await?;
    Ok(Registered { plugin, handler })
}
