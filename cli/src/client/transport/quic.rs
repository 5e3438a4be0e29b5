//! Nodes at their ports: a connection of the mesh each, a stream per request.
//!
//! Invariant: only nodes of the context's cluster are asked.

use std::sync::Arc;

use async_trait::async_trait;
use futures_util::{StreamExt as _, stream};
use quorate_mesh::{
    Client, ClientError, ReceiveStream, SendStream, UserIdentity,
    quic::frame::{self, FrameError},
};
use quorate_node::clock::SystemClock;
use quorate_proto::{
    codec::cap,
    error::{Reason, Refusal},
    rpc::{Answer, Request},
};

use super::{Connection, Endpoint, WHAT, chain, lost, unsent};
use crate::{
    client::{Answers, Speech},
    config::Context,
};

/// What to do about a node that does not answer.
pub(super) const UNREACHABLE: &str = "are the nodes up, and UDP let through? If their addresses have changed, \
    `quorate context renew` on one, as root, learns them; --endpoint HOST:PORT names another node";

/// Who asks, by the context.
///
/// # Errors
/// If there is no context, or its identity cannot be used.
pub(super) fn identity(context: Option<&Context>, endpoint: &str) -> Result<Arc<UserIdentity>, Refusal> {
    let Some(context) = context else {
        return Err(Refusal::new(Reason::NotFound, WHAT, format!("no context says who asks {endpoint}"))
            .hint("`quorate context list` shows what there is; --context NAME chooses one"));
    };
    let damaged = |because: String| {
        Refusal::new(Reason::Invalid, WHAT, format!("the context's `identity`: {because}"))
            .hint("`quorate context renew` on a node, as root, makes it anew; `quorate context use` chooses another")
    };
    let identity = UserIdentity::from_pem(&context.identity).map_err(|error| damaged(error.to_string()))?;
    if identity.cluster != context.cluster_id()? {
        return Err(damaged("it is of another cluster than the context".to_owned()));
    }
    Ok(Arc::new(identity))
}

/// A node's port.
pub(super) struct Port {
    name: String,
    identity: Arc<UserIdentity>,
}

impl Port {
    /// `name` is `host:port`.
    pub(super) fn new(name: &str, identity: Arc<UserIdentity>) -> Self {
        Self { name: name.to_owned(), identity }
    }
}

#[async_trait]
impl Endpoint for Port {
    fn name(&self) -> &str {
        &self.name
    }

    async fn connect(&self) -> Result<Arc<dyn Connection>, Refusal> {
        let clock = Arc::new(SystemClock::start());
        match Client::connect(std::slice::from_ref(&self.name), &self.identity, clock).await {
            Ok(client) => Ok(Arc::new(Connected(Arc::new(client)))),
            Err(error) => Err(refusal(&error)),
        }
    }
}

struct Connected(Arc<Client>);

impl Connected {
    /// That the certificate is refused shows only when something was asked.
    fn broken(&self, error: &dyn std::error::Error) -> Refusal {
        broken(&self.0, error)
    }

    async fn begin(&self, request: &Request) -> Result<(SendStream, ReceiveStream), Refusal> {
        let mut stream = self.0.open().await.map_err(|error| self.broken(&error))?;
        stream.write_frame(request, cap::API).await.map_err(|error| match error {
            FrameError::Wire(error) => unsent(&error),
            error => self.broken(&error),
        })?;
        Ok(stream.into_split())
    }
}

/// The connection lives as long as its answers are read.
fn answers(receive: ReceiveStream, client: Arc<Client>) -> Answers {
    let answers = stream::unfold(Some((receive, client)), |state| async {
        let (mut receive, client) = state?;
        match frame::read::<Answer>(&mut receive, cap::API).await {
            Ok(Some(answer)) => Some((Ok(answer), Some((receive, client)))),
            Ok(None) => None,
            Err(error) => Some((Err(broken(&client, &error)), None)),
        }
    });
    answers.boxed()
}

fn broken(client: &Client, error: &dyn std::error::Error) -> Refusal {
    match client.why_closed() {
        Some(closed @ ClientError::Refused { .. }) => refusal(&closed),
        _ => lost(error),
    }
}

#[async_trait]
impl Connection for Connected {
    async fn ask(&self, request: &Request) -> Result<Answers, Refusal> {
        let (mut send, receive) = self.begin(request).await?;
        send.finish().map_err(|error| self.broken(&error))?;
        Ok(answers(receive, Arc::clone(&self.0)))
    }

    async fn connect(&self, request: &Request) -> Result<(Speech, Answers), Refusal> {
        let (send, receive) = self.begin(request).await?;
        Ok((Speech::new(send), answers(receive, Arc::clone(&self.0))))
    }

    fn is_open(&self) -> bool {
        self.0.why_closed().is_none()
    }
}

/// Why a node was not reached. A wrong cluster or a refused certificate is final; who did not answer may answer later.
fn refusal(error: &ClientError) -> Refusal {
    let (reason, hint) = match error {
        ClientError::Refused { .. } => {
            (Reason::Unauthorized, "if its time is over, `quorate context renew` on a node, as root, lets you in again")
        }
        ClientError::OtherCluster { .. } => (
            Reason::Unauthorized,
            "`quorate context renew` on that node, as root, makes a context for its cluster; `quorate context list` shows what there is",
        ),
        _ => (Reason::Unavailable, UNREACHABLE),
    };
    let because = match error {
        ClientError::Unreachable { tried } => tried.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "),
        error => chain(error),
    };
    Refusal::new(reason, WHAT, because).hint(hint)
}
