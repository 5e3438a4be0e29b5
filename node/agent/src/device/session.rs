//! The registration of a device plugin, and the `ListAndWatch` stream that follows it.
//!
//! A registration is acknowledged before the plugin is called, because some plugins serve only
//! afterwards. Later failures appear in the Node's conditions.
//!
//! Invariant: only the latest registration of a resource changes its devices.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use quorate_plugins::{
    device_plugin::{Device, DevicePluginClient, DevicePluginOptions, VERSION},
    grpc::{Code, Status},
    registration::{Handler, Plugin, Refusal},
};
use quorate_proto::limits::backoff::Backoff;
use thiserror::Error;
use tokio::{sync::Mutex, time::sleep};
use tokio_util::sync::CancellationToken;

use super::{
    plugin_resource::{self, InvalidList},
    registry::DeviceManager,
};

/// Maximum number of resources that plugins provide on one node.
/// Manual: limits/device-plugins
const MAX_RESOURCES: usize = 128;
/// The delay before a plugin is called again doubles between these bounds.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(100);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(5);
/// Number of consecutive transport failures after which a plugin must register again.
const MAX_CONNECT_ATTEMPTS: u32 = 12;
/// Minimum time between two lists of a plugin, each of which may cause a write to the cluster.
const LIST_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum number of queued lists that are read at once. Only the last one counts.
const MAX_QUEUED_LISTS: usize = 8;

/// One registration of a plugin.
pub(super) struct Session {
    resource: String,
    /// The socket by which the plugin has registered.
    origin: PathBuf,
    pub(super) client: DevicePluginClient,
    /// Cancelled when the session ends or is replaced.
    pub(super) ended: CancellationToken,
    /// Held from the choice of a container's devices until they are granted, so that the plugin
    /// chooses among devices that stay available.
    pub(super) allocating: Mutex<()>,
}

/// The reason why a registration is refused. Quoted text is truncated.
#[derive(Debug, Error)]
pub(super) enum RegistrationError {
    #[error("unsupported device plugin API version `{0:.100}`: expected {VERSION}")]
    Version(String),
    #[error("invalid resource name `{0:.100}`: expected an extended resource, such as `vendor.com/device`")]
    ResourceName(String),
    #[error("invalid endpoint `{0:.100}`: expected the name of a socket beside the registration socket")]
    Endpoint(String),
    #[error("the node already has {MAX_RESOURCES} resources of device plugins, which is the limit")]
    ResourceCount,
}

/// The reason why a plugin's devices are no longer followed.
#[derive(Debug, Error)]
enum WatchError {
    #[error(transparent)]
    Call(#[from] Status),
    #[error(transparent)]
    List(#[from] InvalidList),
}

impl DeviceManager {
    /// Accepts a plugin that serves on `endpoint`, and ends the previous session of its resource.
    pub(super) fn add_plugin(
        &self,
        resource: &str,
        versions: &[String],
        endpoint: &Path,
        origin: &Path,
    ) -> Result<(), RegistrationError> {
        if !versions.iter().any(|version| version == VERSION) {
            return Err(RegistrationError::Version(versions.join(", ")));
        }
        if !plugin_resource::is_extended_resource(resource) {
            return Err(RegistrationError::ResourceName(resource.to_owned()));
        }
        let mut state = self.state();
        let known = state.ledger.known_resources();
        if known.len() >= MAX_RESOURCES && !known.contains(resource) {
            return Err(RegistrationError::ResourceCount);
        }
        let session = Arc::new(Session {
            resource: resource.to_owned(),
            origin: origin.to_owned(),
            client: DevicePluginClient::new(endpoint.to_owned()),
            ended: CancellationToken::new(),
            allocating: Mutex::new(()),
        });
        if let Some(previous) = state.sessions.insert(resource.to_owned(), Arc::clone(&session)) {
            previous.ended.cancel();
        }
        state.new_sessions.insert(resource.to_owned(), session);
        state.ledger.record_outage(resource, "it has not listed its devices yet", self.inputs.clock.now());
        drop(state);
        tracing::info!(%resource, endpoint = %endpoint.display(), "device plugin registered");
        self.registered.notify_one();
        self.inputs.changed.notify_one();
        Ok(())
    }

    /// Runs all sessions concurrently, and never returns.
    pub(super) async fn run_sessions(&self) {
        let mut running = FuturesUnordered::new();
        loop {
            let new_sessions = std::mem::take(&mut self.state().new_sessions);
            for session in new_sessions.into_values() {
                running.push(self.run_session(session));
            }
            tokio::select! {
                () = self.registered.notified() => {}
                Some(()) = running.next() => {}
            }
        }
    }

    async fn run_session(&self, session: Arc<Session>) {
        if let Some(cause) = session.ended.run_until_cancelled(Box::pin(self.follow(&session))).await {
            self.end_session(&session, &cause);
        }
    }

    /// Follows a plugin's devices, and reconnects after failures. Returns why the plugin is gone.
    async fn follow(&self, session: &Session) -> String {
        let mut backoff = Backoff::new(MIN_RETRY_DELAY, MAX_RETRY_DELAY);
        let mut failed_attempts = 0;
        loop {
            let Err(error) = self.watch_devices(session, &mut failed_attempts).await else {
                return "it has stopped".to_owned();
            };
            if matches!(&error, WatchError::Call(status) if status.code == Code::Unavailable) {
                failed_attempts += 1;
            }
            if failed_attempts >= MAX_CONNECT_ATTEMPTS {
                return error.to_string();
            }
            self.record_failure(session, &error.to_string());
            sleep(backoff.next_delay()).await;
        }
    }

    /// Records the plugin's lists until it ends the stream. Each list resets `failed_attempts`.
    async fn watch_devices(&self, session: &Session, failed_attempts: &mut u32) -> Result<(), WatchError> {
        let options = session.client.options().await?;
        let mut lists = session.client.list_and_watch().await?.ready_chunks(MAX_QUEUED_LISTS);
        while let Some(mut queued) = lists.next().await {
            if let Some(latest) = queued.pop() {
                self.record_list(session, &options, latest?.devices)?;
                *failed_attempts = 0;
            }
            sleep(LIST_INTERVAL).await;
        }
        Ok(())
    }

    fn record_list(
        &self,
        session: &Session,
        options: &DevicePluginOptions,
        listed: Vec<Device>,
    ) -> Result<(), InvalidList> {
        let devices = plugin_resource::parse_list(&session.resource, listed)?;
        let mut state = self.state();
        if session.ended.is_cancelled() {
            return Ok(());
        }
        let has_connected = state.ledger.end_outage(&session.resource);
        let plugin = state.ledger.records.resources.entry(session.resource.clone()).or_default();
        if !has_connected && plugin.devices == devices {
            return Ok(());
        }
        plugin.devices = devices;
        plugin.has_preferences = options.get_preferred_allocation_available;
        plugin.needs_pre_start = options.pre_start_required;
        drop(state);
        self.connected.send_replace(());
        self.unsaved.notify_one();
        self.inputs.changed.notify_one();
        Ok(())
    }

    fn record_failure(&self, session: &Session, cause: &str) {
        let mut state = self.state();
        if !session.ended.is_cancelled() {
            state.ledger.record_outage(&session.resource, cause, self.inputs.clock.now());
            self.inputs.changed.notify_one();
        }
    }

    /// Ends a session, unless it has ended or was replaced.
    fn end_session(&self, session: &Session, cause: &str) {
        let mut state = self.state();
        if session.ended.is_cancelled() {
            return;
        }
        session.ended.cancel();
        state.sessions.remove(&session.resource);
        state.ledger.record_outage(&session.resource, cause, self.inputs.clock.now());
        drop(state);
        tracing::info!(resource = %session.resource, %cause, "device plugin is gone");
        self.inputs.changed.notify_one();
    }
}

#[async_trait]
impl Handler for DeviceManager {
    async fn register(&self, plugin: &Plugin) -> Result<(), Refusal> {
        let added = self.add_plugin(&plugin.name, &plugin.versions, &plugin.endpoint, &plugin.socket);
        added.map_err(|error| Refusal(error.to_string()))
    }

    async fn deregister(&self, plugin: &Plugin) {
        let session = self.state().sessions.get(&plugin.name).cloned();
        if let Some(session) = session.filter(|session| session.origin == plugin.socket) {
            self.end_session(&session, "its registration socket was removed");
        }
    }
}
