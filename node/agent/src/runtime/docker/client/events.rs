//! What the engine tells by itself: that a container of this cluster changed.
//!
//! Starts that this process asked for are told to nobody: whoever asked looks when they are done, and would look twice. Nor is it told that a
//! container was made: that means nothing to anybody before it is started. Of pods of others it matters only that they take addresses.
//!
//! Invariant: before it is told that a container changed, it is to be looked at again.

use std::{
    collections::{BTreeSet, HashMap},
    future::ready,
    sync::{Arc, Mutex},
};

use bollard::{models::EventMessage, query_parameters::EventsOptionsBuilder};
use futures_util::{
    StreamExt as _,
    stream::{self, BoxStream},
};

use crate::runtime::{
    RuntimeError,
    docker::{
        Docker, chain,
        container::{cache::View, convert},
        engine, lock,
    },
};

/// Not `exec_*`: an exec probe would wake us for nothing.
const EVENTS: [&str; 9] = ["create", "start", "restart", "die", "oom", "destroy", "pause", "unpause", "rename"];

/// Whoever listens to a stream of events.
struct Listener {
    cluster: String,
    node: String,
    view: Arc<Mutex<View>>,
    starting: Arc<Mutex<BTreeSet<String>>>,
}

impl Listener {
    /// Takes in an event; whether others are to know of it.
    fn hear(&self, event: EventMessage) -> bool {
        let (id, labels) = event.actor.map(|actor| (actor.id, actor.attributes)).unwrap_or_default();
        let (id, labels) = (id.unwrap_or_default(), labels.unwrap_or_default());
        let is_own = |label: &str, own: &str| labels.get(label).is_none_or(|value| value == own);
        let is_ours = is_own(convert::CLUSTER, &self.cluster);
        let mut view = lock(&self.view);
        view.hear();
        if labels.contains_key(convert::ADDRESS) && !(is_ours && is_own(convert::NODE, &self.node)) {
            // Which addresses are taken is to be asked again.
            view.miss();
        }
        if !is_ours {
            return false;
        }
        view.change(&id);
        match event.action.as_deref() {
            Some("create") => false,
            Some("start") => !lock(&self.starting).remove(&id),
            _ => true,
        }
    }

    /// There is nothing more to hear.
    fn leave(&self) {
        lock(&self.view).leave();
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.leave();
    }
}

impl Docker {
    pub(crate) async fn changes(&self) -> Result<BoxStream<'static, Result<(), RuntimeError>>, RuntimeError> {
        let filters = HashMap::from([
            ("type", vec!["container".to_owned()]),
            ("event", EVENTS.map(str::to_owned).to_vec()),
            ("label", vec![convert::CLUSTER.to_owned()]),
        ]);
        let options = EventsOptionsBuilder::new().filters(&filters).build();
        // What happened before this stream began was told to nobody; nor that the engine is another version by now.
        lock(&self.view).miss_all();
        lock(&self.starting).clear();
        *self.client.lock().await = None;
        let events = self.client().await?.events(Some(options));
        let (view, starting) = (Arc::clone(&self.view), Arc::clone(&self.starting));
        let (cluster, node) = (self.config.cluster.to_string(), self.config.node.clone());
        let listener = Listener { cluster, node, view, starting };
        let runtime = engine(&self.config.socket);
        // Whoever is told that the events ended looks at once, and is to look at everything: so the end is heard first.
        let told = events.map(Some).chain(stream::once(ready(None))).filter_map(move |event| {
            ready(match event {
                Some(Ok(event)) => listener.hear(event).then_some(Ok(())),
                Some(Err(error)) => {
                    listener.leave();
                    Some(Err(RuntimeError::Absent {
                        runtime: runtime.clone(),
                        because: chain(&error),
                        hint: "see `journalctl -u docker`".to_owned(),
                    }))
                }
                None => {
                    listener.leave();
                    None
                }
            })
        });
        Ok(told.boxed())
    }
}
