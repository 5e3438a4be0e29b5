//! Plugin registration: the kubelet's side of `pluginregistration.Registration`.
//!
//! A plugin announces itself with a socket in the registry directory. The node asks it for its type
//! and name, passes it to the [`Handler`] of that type, and tells it the result. A failed
//! registration is retried for as long as the socket exists.
//!
//! Invariant: for each socket path, a plugin is deregistered before its successor is registered.

mod handshake;
mod sockets;

use std::{collections::BTreeMap, io, path::PathBuf, sync::Arc};

use async_trait::async_trait;
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use thiserror::Error;
use tokio_util::sync::CancellationToken;

use self::sockets::{SocketFile, SocketWatcher};

/// The type of CSI drivers.
pub const CSI_PLUGIN: &str = "CSIPlugin";

/// The type of device plugins.
pub const DEVICE_PLUGIN: &str = "DevicePlugin";

/// The type of the drivers of dynamic resource allocation.
pub const DRA_PLUGIN: &str = "DRAPlugin";

/// A plugin, as it describes itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plugin {
    /// The name of the driver or of the resource. The handler must validate it.
    pub name: String,
    /// The socket of the plugin's own service.
    pub endpoint: PathBuf,
    /// The supported versions of that service.
    pub versions: Vec<String>,
    /// The registration socket.
    pub socket: PathBuf,
}

/// The reason why a handler does not accept a plugin. It is sent to the plugin.
#[derive(Debug, Error)]
#[error("{0}")]
pub struct Refusal(
    /// The text for the plugin's log.
    pub String,
);

/// The consumer of one type of plugin.
#[async_trait]
pub trait Handler: Send + Sync + 'static {
    /// Starts to use a plugin. It is not cancelled if the socket disappears, so it needs a timeout.
    ///
    /// # Errors
    /// After a refusal, the registration is tried again later.
    async fn register(&self, plugin: &Plugin) -> Result<(), Refusal>;

    /// The registration socket is gone. A newer plugin of the same name may have registered since:
    /// compare `socket`.
    async fn deregister(&self, plugin: &Plugin);
}

type Handlers = BTreeMap<&'static str, Arc<dyn Handler>>;

/// A socket whose plugin is being registered, is registered, or is being deregistered.
struct Tracked {
    file: SocketFile,
    removed: CancellationToken,
}

/// Registers the plugins in `directory` with the handlers of their types, until it is dropped. One
/// plugin that hangs delays no other.
///
/// Returns only if the directory cannot be watched, and deregisters all plugins first.
pub async fn watch(directory: PathBuf, handlers: BTreeMap<&'static str, Arc<dyn Handler>>) -> io::Error {
    let watcher = match SocketWatcher::new(directory) {
        Ok(watcher) => watcher,
        Err(error) => return error,
    };
    let handlers = Arc::new(handlers);
    let mut tracked = BTreeMap::<PathBuf, Tracked>::new();
    let mut lifecycles = FuturesUnordered::new();
    let error = loop {
        let present = match watcher.list().await {
            Ok(present) => present,
            Err(error) => break error,
        };
        for (path, known) in &tracked {
            if !present.get(path).is_some_and(|file| file.is_same(&known.file)) {
                known.removed.cancel();
            }
        }
        for (path, file) in present {
            // A replaced socket stays tracked until its old plugin has been deregistered.
            tracked.entry(path).or_insert_with_key(|path| {
                let removed = CancellationToken::new();
                lifecycles.push(handshake::run(path.clone(), Arc::clone(&handlers), removed.clone()));
                Tracked { file, removed }
            });
        }
        tokio::select! {
            changed = watcher.changed() => {
                if let Err(error) = changed {
                    break error;
                }
            }
            Some(path) = lifecycles.next() => {
                tracked.remove(&path);
            }
        }
    };
    for known in tracked.values() {
        known.removed.cancel();
    }
    while lifecycles.next().await.is_some() {}
    error
}

#[cfg(test)]
mod tests;
