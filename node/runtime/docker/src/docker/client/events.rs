//! The engine's event stream, filtered to changes of this cluster's containers.
//!
//! Starts requested by this process are suppressed, because the caller relists when they finish
//! anyway. Creations are suppressed because a container matters only once it starts. Pods of other
//! nodes and clusters matter only because they use addresses.
//!
//! Invariant: a container is invalidated in the cache before its change is announced.

use std::{
    collections::{BTreeSet, HashMap},
    future::ready,
    sync::Arc,
};

use bollard::{models::EventMessage, query_parameters::EventsOptionsBuilder};
use futures_util::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use parking_lot::Mutex;
use quorate_proto::error;
use quorate_runtime::RuntimeError;

use crate::docker::{
    Docker,
    container::{cache::ContainerCache, convert},
    engine_description,
};

/// Excludes `exec_*`, because every exec probe would cause a needless wakeup.
const EVENTS: [&str; 9] = ["create", "start", "restart", "die", "oom", "destroy", "pause", "unpause", "rename"];

/// Applies the events of one stream to the cache.
struct Listener {
    cluster: String,
    node: String,
    cache: Arc<Mutex<ContainerCache>>,
    starting: Arc<Mutex<BTreeSet<String>>>,
}

impl Listener {
    /// Handles an event and returns whether to forward it.
    fn on_event(&self, event: EventMessage) -> bool {
        let (id, labels) = event.actor.map(|actor| (actor.id, actor.attributes)).unwrap_or_default();
        let (id, labels) = (id.unwrap_or_default(), labels.unwrap_or_default());
        let is_own = |label: &str, own: &str| labels.get(label).is_none_or(|value| value == own);
        let is_ours = is_own(convert::CLUSTER, &self.cluster);
        let mut cache = self.cache.lock();
        cache.on_event();
        if labels.contains_key(convert::ADDRESS) && !(is_ours && is_own(convert::NODE, &self.node)) {
            // The set of addresses in use must be queried again.
            cache.require_relist();
        }
        if !is_ours {
            return false;
        }
        cache.invalidate(&id);
        match event.action.as_deref() {
            Some("create") => false,
            Some("start") => !self.starting.lock().remove(&id),
            Some("oom") => {
                cache.on_out_of_memory(&id);
                true
            }
            _ => true,
        }
    }

    /// Records that the stream has ended.
    fn on_disconnect(&self) {
        self.cache.lock().on_stream_end();
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.on_disconnect();
    }
}

impl Docker {
    pub(crate) async fn subscribe_events(&self) -> Result<BoxStream<'static, Result<(), RuntimeError>>, RuntimeError> {
        let filters = HashMap::from([
            ("type", vec!["container".to_owned()]),
            ("event", EVENTS.map(str::to_owned).to_vec()),
            ("label", vec![convert::CLUSTER.to_owned()]),
        ]);
        // The request is sent only when the stream is first polled, which can be after the caller's listing.
        // The engine therefore replays all that it has kept, which is 256 events. A later starting time
        // would depend on the clock, and an old event only causes a refresh.
        let options = EventsOptionsBuilder::new().since("0").filters(&filters).build();
        // Changes from before this stream were missed, possibly including an engine upgrade.
        self.cache.lock().invalidate_all();
        self.starting.lock().clear();
        *self.client.lock().await = None;
        let events = self.client().await?.events(Some(options));
        let (cache, starting) = (Arc::clone(&self.cache), Arc::clone(&self.starting));
        let (cluster, node) = (self.config.cluster.to_string(), self.config.node.clone());
        let listener = Listener { cluster, node, cache, starting };
        let runtime = engine_description(&self.config.socket);
        // Record the end of the stream before the subscriber sees it, because it relists
        // immediately and must not use the cache.
        let changes = events.map(Some).chain(stream::once(ready(None))).filter_map(move |event| {
            ready(match event {
                Some(Ok(event)) => listener.on_event(event).then_some(Ok(())),
                Some(Err(error)) => {
                    listener.on_disconnect();
                    Some(Err(RuntimeError::Unavailable {
                        runtime: runtime.clone(),
                        because: error::chain(&error),
                        hint: "see `journalctl -u docker`".to_owned(),
                    }))
                }
                None => {
                    listener.on_disconnect();
                    None
                }
            })
        });
        Ok(changes.boxed())
    }
}
