//! Answers who asks for endpoints, and goes on to tell who watches them: services and pods are followed, and what changes of what is worked out
//! of them is told.
//!
//! Nobody keeps how endpoints once were. So a watch that is to go on from a list does so on the connection that brought the list, as clients ask
//! for it. All others are told to list anew, as if the past were compacted.
//!
//! Invariant: a client that adds up what it was told has the endpoints that there are.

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
    error::{Reason, Refusal},
    kv::{
        query::Read,
        txn::{Revision, Txn},
    },
    rpc::{Answer, EventKind, Request, Selection, Shape, Table, TableColumn, TableRow},
};
use serde_json::json;

use super::{Item, items};
use crate::rest::{
    handler::{Gateway, list, not_found},
    negotiation::{self, Form},
    query::Query,
    response::{self, JSON, Reply},
    route::Target,
    status::Failure,
    verbs::{
        get::{Reading, Watch, reading},
        watch::Watching,
    },
};

/// How many answers are taken in at once, if they are there: endpoints are worked out once for all of them.
const AT_ONCE: usize = 256;

/// What was told of endpoints: a digest of each, by namespace and name.
type Told = BTreeMap<(String, String), u64>;

/// Which endpoints are meant.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Selected {
    kind: &'static Kind,
    namespace: Option<String>,
    name: Option<String>,
    labels: Selector,
    fields: FieldSelector,
}

/// What was listed last on a connection.
#[derive(Debug)]
pub(crate) struct Listed {
    selected: Selected,
    revision: Revision,
    told: Told,
}

/// Services and pods as they are told, and the endpoints that are worked out of them.
struct Following {
    selected: Selected,
    answers: BoxStream<'static, Vec<(&'static Kind, Answer)>>,
    state: Snapshot,
    endpoints: Endpoints,
    revision: Revision,
    told: Told,
}

impl Gateway {
    /// The endpoints that a request selects, and what becomes of them if it is a watch.
    pub(crate) async fn endpoints(
        &self,
        kind: &'static Kind,
        target: &Target,
        query: &Query,
        form: Form,
    ) -> Result<Reply, Failure> {
        let selected = Selected::parse(kind, target, query)?;
        let watch = match reading(target, query, form)? {
            Reading::Watch(watch) => watch,
            _ => return self.list_endpoints(selected, target, query.read()?, form).await,
        };
        let told = match watch.after {
            Some(after) => self.listed_before(&selected, after)?,
            None => Told::new(),
        };
        let Watch { bookmarks, marks_beginning, seconds, selection, .. } = watch;
        let mut following = Following { told, ..self.follow(selected, selection.read).await? };
        let mut first = following.changes();
        first.push(Answer::Bookmark(following.revision));
        let later = stream::unfold(Some(following), |following| async move {
            let mut following = following?;
            Some(match following.next().await {
                Ok(answers) => (answers, Some(following)),
                Err(failure) => (vec![Answer::Refused(failure.refusal)], None),
            })
        });
        let mut watching = Watching::new(kind, form, bookmarks, marks_beginning);
        let answers = stream::once(future::ready(first)).chain(later).flat_map(stream::iter);
        let lines = answers.filter_map(move |answer| future::ready(watching.next(answer).map(Ok)));
        Ok(response::streamed(JSON, lines.take_until(self.end(seconds))))
    }

    async fn list_endpoints(
        &self,
        selected: Selected,
        target: &Target,
        read: Read,
        form: Form,
    ) -> Result<Reply, Failure> {
        let mut following = self.follow(selected, read).await?;
        let (kind, revision) = (following.selected.kind, following.revision);
        let items = following.items();
        if target.name.is_some() {
            let item = items.first().ok_or_else(|| not_found(target))?;
            if form == Form::Whole {
                let object = item.object.clone().with_resource_version(revision);
                return Ok(response::json(StatusCode::OK, &object.into_value()));
            }
        }
        let rows = items.iter().map(Item::row).collect();
        let objects = items.iter().map(|item| item.object.clone().with_resource_version(revision).to_document());
        let objects = Answer::Objects { revision, objects: objects.collect() };
        let told = items.iter().map(Item::digest).collect();
        *self.listed.lock().unwrap_or_else(PoisonError::into_inner) =
            Some(Listed { selected: following.selected, revision, told });
        let table = Answer::Table(Table { columns: columns(), rows });
        Ok(list(kind, form, table, stream::iter([objects, Answer::End]).boxed()))
    }

    /// What the client was told up to a revision.
    fn listed_before(&self, selected: &Selected, revision: Revision) -> Result<Told, Failure> {
        let listed = self.listed.lock().unwrap_or_else(PoisonError::into_inner).take();
        match listed.filter(|listed| listed.selected == *selected && listed.revision == revision) {
            Some(listed) => Ok(listed.told),
            None => {
                let because = format!("nobody keeps how endpoints were at revision {revision}");
                Err(Refusal::new(Reason::Expired, "nothing is watched", because).hint("list them anew").into())
            }
        }
    }

    /// Reads all services and pods among which the endpoints are, and goes on to hear of them.
    async fn follow(&self, selected: Selected, read: Read) -> Result<Following, Failure> {
        let mut following = Following {
            selected,
            answers: stream::empty().boxed(),
            state: Snapshot::default(),
            endpoints: Endpoints::default(),
            revision: Revision::default(),
            told: Told::new(),
        };
        let mut sources = Vec::new();
        for kind in [&SERVICES, &PODS] {
            let selection = Selection {
                kind: kind.qualified(),
                namespace: following.selected.namespace.clone(),
                labels: String::new(),
                fields: String::new(),
                shape: Shape::Objects,
                read,
            };
            let (first, rest) = self.ask(&Request::WatchFrom { selection, after: None }).await?;
            let mut answers = stream::iter([first]).chain(rest).boxed();
            // What exists comes first, up to a bookmark.
            loop {
                let answer = answers.next().await.ok_or_else(Failure::unexpected)?;
                let is_all = matches!(answer, Answer::Bookmark(_));
                following.hear(kind, answer)?;
                if is_all {
                    break;
                }
            }
            sources.push(answers.map(move |answer| (kind, answer)).boxed());
        }
        following.answers = stream::select_all(sources).ready_chunks(AT_ONCE).boxed();
        Ok(following)
    }
}

impl Selected {
    fn parse(kind: &'static Kind, target: &Target, query: &Query) -> Result<Self, Failure> {
        let refuse = |error: SelectorError| Failure::bad(error.to_string());
        let labels = Selector::parse(query.text("labelSelector")).map_err(refuse)?;
        let fields = FieldSelector::parse(query.text("fieldSelector")).map_err(refuse)?;
        fields.check(kind).map_err(refuse)?;
        Ok(Self { kind, namespace: target.namespace.clone(), name: target.name.clone(), labels, fields })
    }

    fn selects(&self, item: &Item) -> bool {
        self.name.as_deref().is_none_or(|name| item.object.name() == name)
            && self.labels.selects(&item.object)
            && self.fields.selects(&item.object)
    }
}

impl Following {
    /// The endpoints that are selected, as they are now.
    fn items(&mut self) -> Vec<Item> {
        let services = self.endpoints.follow(&self.state);
        let mut items = items(self.selected.kind, &services, &self.state);
        items.retain(|item| self.selected.selects(item));
        items
    }

    /// What is to be told: how the endpoints differ from what was told before.
    fn changes(&mut self) -> Vec<Answer> {
        let (mut before, revision) = (mem::take(&mut self.told), self.revision);
        let mut answers = Vec::new();
        for item in self.items() {
            let (place, digest) = item.digest();
            match before.remove(&place) {
                None => answers.extend(item.event(EventKind::Added, revision)),
                Some(known) if known != digest => answers.extend(item.event(EventKind::Modified, revision)),
                Some(_) => {}
            }
            self.told.insert(place, digest);
        }
        for (namespace, name) in before.into_keys() {
            let metadata = json!({"namespace": namespace, "name": name});
            let gone = Item::new(self.selected.kind, json!({"metadata": metadata}), Vec::new());
            answers.extend(gone.into_iter().flat_map(|item| item.event(EventKind::Deleted, revision)));
        }
        answers
    }

    /// Waits until endpoints change, and says how.
    async fn next(&mut self) -> Result<Vec<Answer>, Failure> {
        loop {
            let heard = self.answers.next().await.ok_or_else(Failure::unexpected)?;
            // Only then all of a revision was heard.
            let is_whole = matches!(heard.last(), Some((_, Answer::Bookmark(_))));
            for (kind, answer) in heard {
                self.hear(kind, answer)?;
            }
            let mut changes = if is_whole { self.changes() } else { Vec::new() };
            if !changes.is_empty() {
                changes.push(Answer::Bookmark(self.revision));
                return Ok(changes);
            }
        }
    }

    /// Takes in what was told of services or pods.
    fn hear(&mut self, kind: &Kind, answer: Answer) -> Result<(), Failure> {
        match answer {
            Answer::Event { kind: happened, object } => {
                let metadata = negotiation::metadata(&object);
                let name = metadata["name"].as_str().unwrap_or_default();
                let key = kind.key(metadata["namespace"].as_str(), name).map_err(|_| Failure::unexpected())?;
                let txn = match happened {
                    EventKind::Deleted => Txn::new().delete(key),
                    EventKind::Added | EventKind::Modified => Txn::new().put(key, object),
                };
                self.state.commit(&txn).map_err(|_| Failure::unexpected())?;
            }
            Answer::Bookmark(revision) => self.revision = self.revision.max(revision),
            Answer::Refused(refusal) => return Err(refusal.into()),
            _ => {}
        }
        Ok(())
    }
}

impl Item {
    /// By which it is known, and what tells whether it has changed.
    fn digest(&self) -> ((String, String), u64) {
        let mut hasher = DefaultHasher::new();
        self.object.to_string().hash(&mut hasher);
        let namespace = self.object.namespace().unwrap_or_default();
        ((namespace.to_owned(), self.object.name().to_owned()), hasher.finish())
    }

    fn row(&self) -> TableRow {
        let reached = if self.reached.is_empty() { "<none>".to_owned() } else { self.reached.join(",") };
        let (namespace, name) = (self.object.namespace().unwrap_or_default(), self.object.name());
        TableRow { namespace: namespace.to_owned(), name: name.to_owned(), cells: vec![name.to_owned(), reached] }
    }

    /// What happened to it, behind its row.
    fn event(&self, kind: EventKind, revision: Revision) -> [Answer; 2] {
        let object = self.object.clone().with_resource_version(revision).to_document();
        [Answer::Table(Table { columns: columns(), rows: vec![self.row()] }), Answer::Event { kind, object }]
    }
}

fn columns() -> Vec<TableColumn> {
    ["NAME", "ENDPOINTS"].map(|name| TableColumn { name: name.to_owned(), wide: false }).into()
}
