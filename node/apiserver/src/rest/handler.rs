//! Answers one request: finds out what it is about, asks the node, and tells what that says.
//!
//! Invariant: a question that is asked again has the same id, so that nothing is done twice.

use std::{
    future, io,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{
    Stream, StreamExt as _,
    stream::{self, BoxStream},
};
use hyper::{
    HeaderMap, Method, Request as HttpRequest, StatusCode, Uri,
    body::Incoming,
    header::{ACCEPT, CONTENT_TYPE, HeaderName},
    upgrade::{self, OnUpgrade},
};
use quorate_objects::kinds::Kind;
use quorate_proto::{
    clock::Clock,
    error::{Reason, Refusal},
    kv::{query::Read, txn::Document},
    random::Random,
    rpc::{Answer, Reference, Request, Selection},
};
use serde_json::Value;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::rest::{
    conversion, discovery,
    negotiation::{self, Form},
    query::Query,
    resources::{access_review, endpoints::Listed, scale},
    response::{self, JSON, Reply},
    route::{self, Part, Place, Target},
    server::{Backend, limits},
    status::{Failure, Why, cut},
    streaming::{self, Connections, Protocol},
    verbs::{
        get::{Reading, reading},
        list::Listing,
        mutate::{Change, readable},
        watch::Watching,
    },
};

/// How long a request is asked again that could not be done because nobody leads: `quorate` does that by itself, other clients do not.
const PATIENCE: Duration = Duration::from_secs(10);

/// How long is waited before it is asked again.
const PAUSE: Duration = Duration::from_millis(500);

/// What is kept of many objects at once.
const KNOWN: [&str; 4] = ["labels", "name", "namespace", "uid"];

/// What is answered to a request, the first answer aside.
type Answers = BoxStream<'static, Answer>;

/// A log, as it comes.
type Pieces = BoxStream<'static, io::Result<Bytes>>;

/// What a connection's requests need.
pub(crate) struct Gateway {
    pub(crate) user: Arc<str>,
    pub(crate) backend: Arc<dyn Backend>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) random: Arc<dyn Random>,
    /// Ends what goes on by itself.
    pub(crate) shutdown: CancellationToken,
    /// What is to be spoken instead of HTTP, once that was agreed on.
    pub(crate) agreed: Mutex<Option<Agreed>>,
    /// The endpoints that were listed last, from which a watch may go on.
    pub(crate) listed: Mutex<Option<Listed>>,
}

/// What a connection goes on with, and for what.
pub(crate) struct Agreed {
    pub(crate) upgrade: OnUpgrade,
    pub(crate) protocol: Box<dyn Protocol>,
    pub(crate) pods: Connections,
}

impl Gateway {
    /// Answers a request, whatever it is.
    pub(crate) async fn answer(&self, mut request: HttpRequest<Incoming>) -> Reply {
        let upgrade = upgrade::on(&mut request);
        let (head, body) = request.into_parts();
        let reply = match self.reply(&head.method, &head.uri, &head.headers, body, upgrade).await {
            Ok(reply) => reply,
            Err(failure) => response::refused(&failure),
        };
        let code = reply.status().as_u16();
        tracing::debug!(user = %self.user, method = %head.method, path = head.uri.path(), code, "answered");
        reply
    }

    async fn reply(
        &self,
        method: &Method,
        uri: &Uri,
        headers: &HeaderMap,
        body: Incoming,
        upgrade: OnUpgrade,
    ) -> Result<Reply, Failure> {
        limits::head(uri, headers)?;
        if headers.keys().any(|name| name.as_str().starts_with("impersonate-")) {
            // Done as whoever asks, it would be more than they mean.
            let because = "nobody can act as somebody else";
            let refusal = Refusal::new(Reason::Forbidden, "the request was not done", because);
            return Err(refusal.hint("ask as yourself: all users may do the same").into());
        }
        let query = Query::parse(uri.query());
        let header = |name: HeaderName| headers.get(name).and_then(|text| text.to_str().ok()).unwrap_or_default();
        let target = match route::find(uri.path()) {
            Some(Place::Objects(target)) => target,
            Some(Place::Page(page)) if method == Method::GET => return Ok(discovery::page(page, header(ACCEPT))),
            Some(Place::Usage(target)) if method == Method::GET => {
                let usage = self.usage(&target, &query).await;
                return usage.map_err(|failure| failure.about(target.kind, target.name.as_deref().unwrap_or_default()));
            }
            Some(Place::Endpoints(kind, target)) if method == Method::GET => {
                return self.endpoints(kind, &target, &query, Form::accepted(header(ACCEPT), &query)).await;
            }
            Some(Place::Review(asked)) if method == Method::POST => {
                return access_review::answer(asked, &self.user, &limits::body(body).await?);
            }
            Some(Place::Review(_)) => {
                return Err(Failure::new(Why::Method, "this answers what is sent", "send it with POST"));
            }
            Some(Place::Endpoints(..)) => {
                let hint = "for something outside the cluster write a Service of type `ExternalName`";
                return Err(Failure::new(Why::Method, "endpoints follow from services and pods", hint));
            }
            Some(Place::Page(_) | Place::Usage(_)) => {
                return Err(Failure::new(Why::Method, "this can only be read", "ask for it with GET"));
            }
            None => return Err(Failure::nowhere(uri.path())),
        };
        let done = match target.part {
            Part::Exec | Part::Attach | Part::PortForward => {
                streaming::agree(&target, uri.query(), headers).map(|(reply, protocol, pod)| {
                    let pods = Connections::new(Arc::clone(&self.user), Arc::clone(&self.backend), pod);
                    let agreed = Agreed { upgrade, protocol, pods };
                    *self.agreed.lock().unwrap_or_else(PoisonError::into_inner) = Some(agreed);
                    reply
                })
            }
            _ if method == Method::GET => self.read(&target, &query, Form::accepted(header(ACCEPT), &query)).await,
            _ => {
                let content_type = header(CONTENT_TYPE).split(';').next().unwrap_or_default().trim();
                let change = Change::of(method, &target, content_type)?;
                let body = limits::body(body).await?;
                let _turn = limits::turn(&body).await;
                self.change(change, &target, &query, &body).await
            }
        };
        done.map_err(|failure| failure.about(target.kind, target.name.as_deref().unwrap_or_default()))
    }

    async fn read(&self, target: &Target, query: &Query, form: Form) -> Result<Reply, Failure> {
        let kind = target.kind;
        match reading(target, query, form)? {
            Reading::One(object, read) => {
                let mut text = Vec::new();
                form.write(&conversion::document(kind, self.object(object, read).await?), None, &mut text);
                Ok(response::whole(StatusCode::OK, JSON, text))
            }
            Reading::Scale(object, read) => {
                let object = readable(&self.object(object, read).await?)?;
                Ok(response::json(StatusCode::OK, &scale::of(&object)))
            }
            Reading::Row(selection) => {
                let (first, rest) = self.ask(&Request::List(selection)).await?;
                if matches!(&first, Answer::Table(table) if table.rows.is_empty()) {
                    return Err(not_found(target));
                }
                Ok(list(kind, form, first, rest))
            }
            Reading::List(selection) => {
                let (first, rest) = self.ask(&Request::List(selection)).await?;
                Ok(list(kind, form, first, rest))
            }
            Reading::Watch(watch) => {
                let (first, rest) = self.ask(&watch.request()).await?;
                let mut watching = Watching::new(kind, form, watch.bookmarks, watch.marks_beginning);
                let lines = stream::iter([first])
                    .chain(rest)
                    .filter_map(move |answer| future::ready(watching.next(conversion::answer(kind, answer)).map(Ok)));
                Ok(response::streamed(JSON, lines.take_until(self.end(watch.seconds))))
            }
            Reading::Log(log) => {
                let (first, rest) = self.ask(&log.request).await?;
                let bytes = stream::iter([first]).chain(rest).filter_map(|answer| {
                    future::ready(match answer {
                        Answer::Data(bytes) => Some(Ok(bytes)),
                        Answer::Refused(refusal) => Some(Err(io::Error::other(refusal.to_string()))),
                        _ => None,
                    })
                });
                Ok(response::streamed("text/plain", beginning(bytes.boxed(), log.limit).take_until(self.end(None))))
            }
        }
    }

    /// One object.
    pub(crate) async fn object(&self, object: Reference, read: Read) -> Result<Document, Failure> {
        match self.ask(&Request::Get { object, read }).await?.0 {
            Answer::Objects { objects, .. } => objects.into_iter().next().ok_or_else(Failure::unexpected),
            _ => Err(Failure::unexpected()),
        }
    }

    /// By what all objects are known that are selected: the [`KNOWN`] fields of their metadata.
    pub(crate) async fn known(&self, selection: Selection) -> Result<Vec<Value>, Failure> {
        let (first, rest) = self.ask(&Request::List(selection)).await?;
        let mut answers = stream::iter([first]).chain(rest);
        let mut known = Vec::new();
        while let Some(answer) = answers.next().await {
            match answer {
                Answer::Objects { objects, .. } => known.extend(objects.iter().map(|object| {
                    let mut metadata = negotiation::metadata(object);
                    if let Value::Object(fields) = &mut metadata {
                        fields.retain(|field, _| KNOWN.contains(&field.as_str()));
                    }
                    metadata
                })),
                Answer::Refused(refusal) => return Err(refusal.into()),
                _ => {}
            }
        }
        Ok(known)
    }

    /// The first answer to a request, and those that follow.
    pub(crate) async fn ask(&self, request: &Request) -> Result<(Answer, Answers), Failure> {
        let deadline = Instant::now() + PATIENCE;
        loop {
            let mut answers = self.backend.handle(&self.user, request.clone());
            let refusal = match answers.next().await {
                Some(Answer::Refused(refusal)) => refusal,
                Some(answer) => return Ok((answer, answers)),
                None => return Err(Failure::unexpected()),
            };
            // This node has waited for the revision already.
            if awaits_revision(request) {
                return Err(Failure::from(refusal).behind());
            }
            let nobody_leads = matches!(refusal.reason, Reason::Unavailable | Reason::Timeout);
            if !nobody_leads || Instant::now() >= deadline {
                return Err(refusal.into());
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// When something is to end that goes on by itself.
    pub(crate) fn end(&self, seconds: Option<u32>) -> impl Future<Output = ()> + Send + use<> {
        let shutdown = self.shutdown.clone();
        async move {
            match seconds {
                Some(seconds) => {
                    let _in_time =
                        tokio::time::timeout(Duration::from_secs(seconds.into()), shutdown.cancelled()).await;
                }
                None => shutdown.cancelled().await,
            }
        }
    }
}

/// Tells of a list.
pub(crate) fn list(kind: &'static Kind, form: Form, first: Answer, rest: Answers) -> Reply {
    let mut listing = Listing::new(kind, form);
    let answers = stream::iter([first]).chain(rest);
    response::streamed(
        JSON,
        answers.filter_map(move |answer| future::ready(listing.next(conversion::answer(kind, answer)))),
    )
}

/// As much of a log as is asked for. It ends with the last of these bytes, although the container may go on.
fn beginning(log: Pieces, limit: usize) -> impl Stream<Item = io::Result<Bytes>> + Send {
    stream::unfold((log, limit), |(mut log, left)| async move {
        let piece = if left == 0 { None } else { log.next().await };
        let piece = piece?.map(|bytes| bytes.slice(..bytes.len().min(left)));
        let told = piece.as_ref().map_or(0, Bytes::len);
        Some((piece, (log, left - told)))
    })
}

/// Whether the answer has to be of a revision that the client has seen, perhaps on another node.
const fn awaits_revision(request: &Request) -> bool {
    matches!(
        request,
        Request::Get { read: Read::AtLeast(_), .. }
            | Request::List(Selection { read: Read::AtLeast(_), .. })
            | Request::WatchFrom { selection: Selection { read: Read::AtLeast(_), .. }, .. }
    )
}

pub(crate) fn not_found(target: &Target) -> Failure {
    let (kind, name) = (target.kind, cut(target.name.as_deref().unwrap_or_default()));
    let place = target.namespace.as_ref().map_or_else(String::new, |name| format!(" in namespace `{name}`"));
    let because = cut(&format!("there is no {} `{name}`{place}", kind.singular));
    Refusal::new(Reason::NotFound, format!("{}/{name} was not read", kind.qualified()), because).into()
}
