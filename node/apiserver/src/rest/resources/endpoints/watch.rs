//! List and watch for endpoints.
//!
//! A watch follows services and pods, and sends the changes to the endpoints derived from them.
//!
//! Endpoints have no history. A watch can therefore resume from a list only on the connection that
//! served the list, which is how clients request it. Any other resume fails as if the revision were
//! compacted, and the client relists.
//!
//! Invariant: the events sent to a client add up to the current endpoints.

use std::{
    collections::BTreeMap,
    future,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    mem,
    sync::PoisonError,
};

use futures_util::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use hyper::StatusCode;
use quorate_objects::{
    endpoints::Endpoints,
    kinds::{Kind, PODS, SERVICES},
    meta::selector::{FieldSelector, Selector, SelectorError},
    snapshot::Snapshot,
};
use quorate_proto::{
    error::{ApiError, Reason},
    kv::{
        query::ReadConsistency,
        txn::{Revision, Txn},
    },
    rpc::{EventKind, OutputFormat, Request, Response, Selection, Table, TableColumn, TableRow},
};
use serde_json::json;

use super::{EndpointsItem, items};
use crate::rest::{
    handler::{RestHandler, list, not_found},
    negotiation::{self, ResponseFormat},
    query::Query,
    response::{self, JSON, Reply},
    route::Target,
    status::HttpError,
    verbs::{
        get::{GetRequest, Watch, parse_get},
        watch::WatchEncoder,
    },
};

/// Maximum number of ready responses that are batched into one recomputation of the endpoints.
const BATCH_SIZE: usize = 256;

/// Digests of the objects sent to the client, by namespace and name.
type SentDigests = BTreeMap<(String, String), u64>;

/// The endpoints that a request selects.
#[derive(Debug, Clone, PartialEq, Eq)]
struct EndpointsSelection {
    kind: &'static Kind,
    namespace: Option<String>,
    name: Option<String>,
    labels: Selector,
    fields: FieldSelector,
}

/// The most recent endpoints list on a connection.
#[derive(Debug)]
pub(crate) struct LastEndpointsList {
    selected: EndpointsSelection,
    revision: Revision,
    sent: SentDigests,
}

/// An informer on services and pods, and the endpoints derived from them.
struct EndpointsInformer {
    selected: EndpointsSelection,
    responses: BoxStream<'static, Vec<(&'static Kind, Response)>>,
    state: Snapshot,
    endpoints: Endpoints,
    revision: Revision,
    sent: SentDigests,
}

impl RestHandler {
    /// Serves a get, list or watch of endpoints.
    pub(crate) async fn endpoints(
        &self,
        kind: &'static Kind,
        target: &Target,
        query: &Query,
        form: ResponseFormat,
    ) -> Result<Reply, HttpError> {
        let selected = EndpointsSelection::parse(kind, target, query)?;
        let watch = match parse_get(target, query, form)? {
            GetRequest::Watch(watch) => watch,
            _ => return self.list_endpoints(selected, target, query.read_consistency()?, form).await,
        };
        let sent = match watch.after {
            Some(after) => self.take_listed_digests(&selected, after)?,
            None => SentDigests::new(),
        };
        let Watch { bookmarks, send_initial_events, timeout_seconds, selection, .. } = watch;
        let mut informer = EndpointsInformer { sent, ..self.start_endpoints_informer(selected, selection.read).await? };
        let mut first = informer.changes();
        first.push(Response::Bookmark(informer.revision));
        let later = stream::unfold(Some(informer), |informer| async move {
            let mut informer = informer?;
            Some(match informer.next_events().await {
                Ok(responses) => (responses, Some(informer)),
                Err(failure) => (vec![Response::Error(failure.error)], None),
            })
        });
        let mut watching = WatchEncoder::new(kind, form, bookmarks, send_initial_events);
        let responses = stream::once(future::ready(first)).chain(later).flat_map(stream::iter);
        let lines = responses.filter_map(move |response| future::ready(watching.encode(response).map(Ok)));
        Ok(response::streamed(JSON, lines.take_until(self.stream_deadline(timeout_seconds))))
    }

    async fn list_endpoints(
        &self,
        selected: EndpointsSelection,
        target: &Target,
        read: ReadConsistency,
        form: ResponseFormat,
    ) -> Result<Reply, HttpError> {
        let mut informer = self.start_endpoints_informer(selected, read).await?;
        let (kind, revision) = (informer.selected.kind, informer.revision);
        let items = informer.items();
        if target.name.is_some() {
            let item = items.first().ok_or_else(|| not_found(target))?;
            if form == ResponseFormat::Objects {
                let object = item.object.clone().with_resource_version(revision);
                return Ok(response::json(StatusCode::OK, &object.into_value()));
            }
        }
        let rows = items.iter().map(EndpointsItem::row).collect();
        let objects = items.iter().map(|item| item.object.clone().with_resource_version(revision).to_document());
        let objects = Response::Objects { revision, objects: objects.collect() };
        let sent = items.iter().map(EndpointsItem::digest).collect();
        *self.last_endpoints_list.lock().unwrap_or_else(PoisonError::into_inner) =
            Some(LastEndpointsList { selected: informer.selected, revision, sent });
        let table = Response::Table(Table { columns: columns(), rows });
        Ok(list(kind, form, table, stream::iter([objects, Response::End]).boxed()))
    }

    /// Returns the digests of the list that this connection served at `revision`.
    fn take_listed_digests(&self, selected: &EndpointsSelection, revision: Revision) -> Result<SentDigests, HttpError> {
        let listed = self.last_endpoints_list.lock().unwrap_or_else(PoisonError::into_inner).take();
        match listed.filter(|listed| listed.selected == *selected && listed.revision == revision) {
            Some(listed) => Ok(listed.sent),
            None => {
                let because = format!("endpoints have no history, so revision {revision} is not available");
                Err(ApiError::new(Reason::Expired, "failed to start the watch", because)
                    .hint("list the endpoints again")
                    .into())
            }
        }
    }

    /// Loads the relevant services and pods, and starts watching them.
    async fn start_endpoints_informer(
        &self,
        selected: EndpointsSelection,
        read: ReadConsistency,
    ) -> Result<EndpointsInformer, HttpError> {
        let mut informer = EndpointsInformer {
            selected,
            responses: stream::empty().boxed(),
            state: Snapshot::default(),
            endpoints: Endpoints::default(),
            revision: Revision::default(),
            sent: SentDigests::new(),
        };
        let mut sources = Vec::new();
        for kind in [&SERVICES, &PODS] {
            let selection = Selection {
                kind: kind.qualified(),
                namespace: informer.selected.namespace.clone(),
                labels: String::new(),
                fields: String::new(),
                format: OutputFormat::Objects,
                read,
            };
            let (first, rest) = self.call(&Request::WatchFrom { selection, after: None }).await?;
            let mut responses = stream::iter([first]).chain(rest).boxed();
            // The existing objects come first, followed by a bookmark.
            loop {
                let response = responses.next().await.ok_or_else(HttpError::unexpected)?;
                let is_synced = matches!(response, Response::Bookmark(_));
                informer.apply(kind, response)?;
                if is_synced {
                    break;
                }
            }
            sources.push(responses.map(move |response| (kind, response)).boxed());
        }
        informer.responses = stream::select_all(sources).ready_chunks(BATCH_SIZE).boxed();
        Ok(informer)
    }
}

impl EndpointsSelection {
    fn parse(kind: &'static Kind, target: &Target, query: &Query) -> Result<Self, HttpError> {
        let refuse = |error: SelectorError| HttpError::bad_request(error.to_string());
        let labels = Selector::parse(query.text("labelSelector")).map_err(refuse)?;
        let fields = FieldSelector::parse(query.text("fieldSelector")).map_err(refuse)?;
        fields.check(kind, &[]).map_err(refuse)?;
        Ok(Self { kind, namespace: target.namespace.clone(), name: target.name.clone(), labels, fields })
    }

    fn selects(&self, item: &EndpointsItem) -> bool {
        self.name.as_deref().is_none_or(|name| item.object.name() == name)
            && self.labels.selects(&item.object)
            && self.fields.selects(&item.object)
    }
}

impl EndpointsInformer {
    /// Returns the currently selected endpoints.
    fn items(&mut self) -> Vec<EndpointsItem> {
        quorate_offload::offload(|| {
            let services = self.endpoints.apply_changes(&self.state);
            let mut items = items(self.selected.kind, &services, &self.state);
            items.retain(|item| self.selected.selects(item));
            items
        })
    }

    /// Returns the events for the differences from what was last sent.
    fn changes(&mut self) -> Vec<Response> {
        let (mut before, revision) = (mem::take(&mut self.sent), self.revision);
        let mut responses = Vec::new();
        for item in self.items() {
            let (key, digest) = item.digest();
            match before.remove(&key) {
                None => responses.extend(item.event(EventKind::Added, revision)),
                Some(known) if known != digest => responses.extend(item.event(EventKind::Modified, revision)),
                Some(_) => {}
            }
            self.sent.insert(key, digest);
        }
        for (namespace, name) in before.into_keys() {
            let metadata = json!({"namespace": namespace, "name": name});
            let gone = EndpointsItem::new(self.selected.kind, json!({"metadata": metadata}), Vec::new());
            responses.extend(gone.into_iter().flat_map(|item| item.event(EventKind::Deleted, revision)));
        }
        responses
    }

    /// Waits until the endpoints change and returns the events.
    async fn next_events(&mut self) -> Result<Vec<Response>, HttpError> {
        loop {
            let batch = self.responses.next().await.ok_or_else(HttpError::unexpected)?;
            // A revision is complete only at a bookmark.
            let is_complete = matches!(batch.last(), Some((_, Response::Bookmark(_))));
            for (kind, response) in batch {
                self.apply(kind, response)?;
            }
            let mut changes = if is_complete { self.changes() } else { Vec::new() };
            if !changes.is_empty() {
                changes.push(Response::Bookmark(self.revision));
                return Ok(changes);
            }
        }
    }

    /// Applies a watch response for services or pods.
    fn apply(&mut self, kind: &Kind, response: Response) -> Result<(), HttpError> {
        match response {
            Response::Event { kind: event_kind, object } => {
                let metadata = negotiation::metadata(&object);
                let name = metadata["name"].as_str().unwrap_or_default();
                let key = kind.key(metadata["namespace"].as_str(), name).map_err(|_| HttpError::unexpected())?;
                let txn = match event_kind {
                    EventKind::Deleted => Txn::new().delete(key),
                    EventKind::Added | EventKind::Modified => Txn::new().put(key, object),
                };
                self.state.commit(&txn).map_err(|_| HttpError::unexpected())?;
            }
            Response::Bookmark(revision) => self.revision = self.revision.max(revision),
            Response::Error(error) => return Err(error.into()),
            _ => {}
        }
        Ok(())
    }
}

impl EndpointsItem {
    /// Returns the item's key and a digest for detecting changes.
    fn digest(&self) -> ((String, String), u64) {
        let mut hasher = DefaultHasher::new();
        self.object.to_string().hash(&mut hasher);
        let namespace = self.object.namespace().unwrap_or_default();
        ((namespace.to_owned(), self.object.name().to_owned()), hasher.finish())
    }

    fn row(&self) -> TableRow {
        let reached =
            if self.ready_addresses.is_empty() { "<none>".to_owned() } else { self.ready_addresses.join(",") };
        let (namespace, name) = (self.object.namespace().unwrap_or_default(), self.object.name());
        TableRow { namespace: namespace.to_owned(), name: name.to_owned(), cells: vec![name.to_owned(), reached] }
    }

    /// Returns the item's table row, followed by its event.
    fn event(&self, kind: EventKind, revision: Revision) -> [Response; 2] {
        let object = self.object.clone().with_resource_version(revision).to_document();
        [Response::Table(Table { columns: columns(), rows: vec![self.row()] }), Response::Event { kind, object }]
    }
}

fn columns() -> Vec<TableColumn> {
    ["NAME", "ENDPOINTS"].map(|name| TableColumn { name: name.to_owned(), wide: false }).into()
}
