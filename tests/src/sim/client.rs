//! Asks a simulated cluster as its users would.
//!
//! Invariant: what was answered is noted as a promise; a user who got no answer was promised nothing.

use std::sync::Arc;

use futures_util::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use quorate_apiserver::Caller;
use quorate_node::{peer, server::Services};
use quorate_objects::{
    kinds::{Kind, PODS},
    object::Object,
    workload::rollout::back_to,
};
use quorate_proto::{
    codec::cap,
    error::{Reason, Refusal},
    kv::{
        key::Key,
        query::{Query, Read},
        range::KeyRange,
        txn::Document,
    },
    random::Random as _,
    rpc::{
        Answer, ClusterStatus, Reference, Request,
        kv::{PREFIX, StoreAnswer, StoreRequest},
    },
};
use serde_json::{Value, json};
use tokio::{
    sync::{mpsc, oneshot},
    time::timeout,
};

use super::{PATIENCE, Sim, acknowledged, host::Host, render};

/// What is asked for, and whether something is wrong while it is.
struct Question {
    key: Option<Key>,
    faulty: bool,
}

/// A request whose answer nobody has waited for yet.
pub(super) struct Pending {
    question: Question,
    answer: oneshot::Receiver<Result<Answer, Refusal>>,
}

impl Sim {
    /// From now on requests go to this host, while it is on, also if it is cut off.
    pub fn via(&mut self, name: &str) {
        self.via = Some(self.host(name).name().to_owned());
    }

    /// Asks a node as a user would, and returns the first answer.
    ///
    /// # Errors
    /// If the request was refused.
    pub async fn ask(&self, request: Request) -> Result<Answer, Refusal> {
        let (question, answer) = self.begin(request);
        let answer = answer.await;
        self.note(question, &answer);
        answer
    }

    /// Cordons a node and evicts all its pods once, as each round of `quorate drain` does.
    ///
    /// # Errors
    /// With the pods that have to wait, and why.
    pub async fn drain(&mut self, node: &str) -> Result<(), String> {
        // Pods get their indexes first.
        _ = self.pods();
        let patch = Document(json!({"spec": {"unschedulable": true}}).to_string().into());
        let object = Reference { kind: "node".to_owned(), namespace: None, name: node.to_owned() };
        let cordon = Request::Patch { request: self.request_id(), object, patch, dry_run: false };
        self.ask(cordon).await.map_err(|refusal| format!("{refusal}\n"))?;
        let mut waiting = String::new();
        for stored in self.snapshot().list(&PODS) {
            let pod = &stored.object;
            if pod.text(&["spec", "nodeName"]) != Some(node) {
                continue;
            }
            let namespace = pod.namespace().map(str::to_owned);
            let object = Reference { kind: "pod".to_owned(), namespace, name: pod.name().to_owned() };
            let evict = Request::Evict { request: self.request_id(), object, grace_seconds: None, dry_run: false };
            if let Err(refusal) = self.ask(evict).await {
                let shown = self.indexes.of(pod.uid()).unwrap_or_default();
                waiting.push_str(&format!("{shown} has to wait: {}\n", refusal.because));
            }
        }
        if waiting.is_empty() { Ok(()) } else { Err(waiting) }
    }

    /// What `quorate rollout undo` would change.
    pub(super) fn earlier(&self, kind: &str, name: &str) -> Value {
        let snapshot = self.snapshot();
        let kind = Kind::named(kind).expect("a kind");
        let owner = &snapshot.find(kind, Some("default"), name).expect("something that is rolled out").object;
        let revisions = render::revisions(&snapshot, owner);
        revisions.iter().rev().find_map(|(_, kept)| back_to(owner, kept)).expect("an earlier revision")
    }

    /// All keys that users keep, with their values, as the cluster has agreed on them.
    ///
    /// # Panics
    /// If the answer is to another question.
    pub async fn keys(&self) -> String {
        let query = Query::new(KeyRange::prefix(PREFIX).expect("a range"));
        let request = StoreRequest::Query { read: Read::Linearizable, query };
        let page = match self.ask(Request::Store(request)).await {
            Ok(Answer::Store(StoreAnswer::Page(page))) => page,
            Ok(answer) => panic!("{answer:?}"),
            Err(refusal) => return format!("{refusal}\n"),
        };
        let shown = page.rows.into_iter().map(|row| {
            let value = row.document.map(|document| document.0).unwrap_or_default();
            format!("{} is {}\n", row.key, String::from_utf8_lossy(&value))
        });
        shown.collect()
    }

    /// Asks, and does not wait for the answer: [`Sim::answered`] does.
    pub fn ask_meanwhile(&mut self, request: Request) {
        let (question, asked) = self.begin(request);
        let (sender, answer) = oneshot::channel();
        self.tasks.spawn(async move { drop(sender.send(asked.await)) });
        self.pending.push(Pending { question, answer });
    }

    /// Waits for the answers to all that was asked meanwhile.
    pub async fn answered(&mut self) {
        for Pending { question, answer } in std::mem::take(&mut self.pending) {
            self.note(question, &answer.await.expect("a task that answers"));
        }
    }

    /// Types a command as a person would, and returns what it prints, with pods as they are shown elsewhere.
    ///
    /// # Panics
    /// If the command does not come to its end.
    pub async fn typed(&mut self, line: &str, input: &[u8]) -> String {
        // Pods get their indexes before any of them goes, and when new ones are there.
        _ = self.pods();
        let (services, faulty) = (self.asked().services().clone(), self.is_faulty());
        let (tell, mut told) = mpsc::unbounded_channel();
        let ask = move |request: Request| {
            let (key, tell) = (acknowledged::key(&request), tell.clone());
            let answers = match request {
                Request::Connect(_) => connect(services.clone(), request),
                _ => services.api.handle(user(), request),
            };
            let answers = answers.map(|answer| match answer {
                // Whoever reads a story knows that.
                Answer::Status(status) => Answer::Status(ClusterStatus { simulated: false, ..status }),
                answer => answer,
            });
            answers.inspect(move |answer| _ = tell.send((key.clone(), answer.clone()))).boxed()
        };
        let (clock, random) = (Arc::clone(&self.world.clock), Arc::clone(&self.world.random));
        let printed = timeout(PATIENCE, quorate::typed(line, input, Box::new(ask), clock, random)).await;
        let printed = printed.unwrap_or_else(|_| panic!("`{line}` does not come to its end:\n{}", self.account()));
        while let Ok((key, answer)) = told.try_recv() {
            let answer = if let Answer::Refused(refusal) = answer { Err(refusal) } else { Ok(answer) };
            self.note(Question { key, faulty }, &answer);
        }
        _ = self.pods();
        self.indexes.name(&printed)
    }

    /// Whom users ask.
    fn asked(&self) -> &Host {
        let via = self.via.as_deref().map(|name| self.host(name)).filter(|host| host.is_on());
        via.unwrap_or_else(|| self.any())
    }

    /// Whether something is wrong now.
    fn is_faulty(&self) -> bool {
        self.world.network.is_faulty() || self.hosts.values().any(|host| !host.is_on())
    }

    fn begin(&self, request: Request) -> (Question, impl Future<Output = Result<Answer, Refusal>> + use<>) {
        let api = self.asked().services().api.clone();
        let question = Question { key: acknowledged::key(&request), faulty: self.is_faulty() };
        let answer = async move {
            match api.handle(user(), request).next().await {
                Some(Answer::Refused(refusal)) => Err(refusal),
                Some(answer) => Ok(answer),
                None => Err(Refusal::new(Reason::Timeout, "nobody knows", "the node ended without an answer")),
            }
        };
        (question, answer)
    }

    fn note(&self, question: Question, answer: &Result<Answer, Refusal>) {
        if question.faulty && question.key.is_some() {
            self.coverage.answered(answer);
        }
        self.acknowledged.note(question.key, answer);
    }

    /// Applies an object as `quorate apply` would.
    ///
    /// # Errors
    /// If it was refused.
    pub async fn apply(&self, object: Value) -> Result<(), Refusal> {
        let object = Object::from_value(object).expect("an object").to_document();
        let request = Request::Apply { request: self.world.random.request_id(), object, dry_run: false };
        self.ask(request).await.map(drop)
    }

    /// A new id for a mutating request.
    #[must_use]
    pub fn request_id(&self) -> quorate_proto::ids::RequestId {
        self.world.random.request_id()
    }
}

fn user() -> Caller {
    Caller::User("sim".to_owned())
}

/// Connects with a pod, on a stream of its own, and listens until it has said all.
fn connect(services: Services, request: Request) -> BoxStream<'static, Answer> {
    let answers = async move {
        let (near, far) = tokio::io::duplex(64 << 10);
        let (reader, writer) = tokio::io::split(far);
        let serve = services.request(user(), None, Box::new(writer), Box::new(reader));
        // Our side stays open meanwhile: whoever closes it has gone.
        let (mut reader, mut writer) = tokio::io::split(near);
        let listen = async {
            peer::send(&mut writer, &request, cap::API).await.expect("a node that listens");
            let mut answers = Vec::new();
            while let Ok(answer) = peer::receive::<Answer>(&mut reader, cap::API).await {
                answers.push(answer);
            }
            answers
        };
        let (_, answers) = tokio::join!(serve, listen);
        stream::iter(answers)
    };
    stream::once(answers).flatten().boxed()
}
