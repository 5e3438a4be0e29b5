//! The calls of a primary to the node that keeps its copy.
//!
//! Each call has a stream of its own, and is repeated until it is answered. The keeper remembers its last answer, so a
//! round continues where a broken link has interrupted it.

use std::time::Duration;

use quorate_peer::{self as peer, ConnectionClass, LinkError, StreamHeader, StreamPriority};
use quorate_proto::{codec::cap, error::chain, limits::backoff::Backoff};
use quorate_standby::protocol::{MAX_FRAME, PoolRequest, PoolState};
use quorate_storage::volume_operation::{NodeRef, create};
use serde::{Deserialize, Serialize};
use tokio::{sync::watch, time::sleep};

use super::SessionError;
use crate::VolumeHost;

const MIN_RETRY_DELAY: Duration = Duration::from_millis(250);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(5);

/// This is a wire type.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Call {
    pub standby: String,
    /// The term of the primary's data.
    pub term: u64,
    /// A random number that identifies the session. The first call of a session ends the previous session.
    pub session: u64,
    /// The number of earlier calls in the session.
    pub sequence: u64,
    pub body: Body,
}

/// This is a wire type, so append new variants only.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Body {
    Pool(PoolRequest),
    /// The copy has every write up to this Unix time in milliseconds. Nothing is written to a disk for it.
    Unchanged(i64),
}

/// This is a wire type, so append new variants only.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Refusal {
    /// The same call may succeed later.
    Later(String),
    /// The session is over.
    Ended(String),
    /// The keeper's node has data of this later term.
    Newer(u64),
}

pub(super) type Answer = Result<PoolState, Refusal>;

/// One session with a keeper.
pub(super) struct Link<'a> {
    pub host: &'a VolumeHost,
    pub node: &'a NodeRef,
    /// The next call. Its body is replaced.
    pub call: Call,
    /// Gets the reason why a call has to be repeated.
    pub delay: &'a watch::Sender<Option<String>>,
}

impl Link<'_> {
    pub(super) async fn send(&mut self, body: Body) -> Result<PoolState, SessionError> {
        self.call.body = body;
        let mut backoff = Backoff::new(MIN_RETRY_DELAY, MAX_RETRY_DELAY);
        let usual = self.delay.borrow().clone();
        let answer = loop {
            match Box::pin(self.exchange()).await.unwrap_or_else(|error| Err(Refusal::Later(chain(&error)))) {
                Ok(state) => break Ok(state),
                Err(Refusal::Ended(because)) => {
                    break Err(SessionError::Refused { node: self.node.name.clone(), because });
                }
                Err(Refusal::Newer(term)) => break Err(SessionError::Outdated(term)),
                Err(Refusal::Later(because)) => {
                    self.delay.send_replace(Some(format!("node {}: {because}", self.node.name)))
                }
            };
            sleep(backoff.next_delay()).await;
        };
        self.delay.send_replace(usual);
        self.call.sequence += 1;
        // A segment is large, and the next call may be seconds away.
        self.call.body = Body::Pool(PoolRequest::Read);
        answer
    }

    /// Sends the call once, without a timeout. The mesh detects a dead node, and a live node can take hours to answer
    /// if it must read all data.
    async fn exchange(&self) -> Result<Answer, LinkError> {
        let id = create::live_node(&self.host.snapshot(), self.node).and_then(|node| node.object.as_node().id());
        let Some(id) = id else { return Ok(Err(Refusal::Later("it is not in the cluster".to_owned()))) };
        let (mut writer, mut reader) = self.host.links.open(id, ConnectionClass::Data, StreamPriority::Low).await?;
        peer::send(&mut writer, &StreamHeader::Standby, cap::CONTROL).await?;
        peer::send(&mut writer, &self.call, MAX_FRAME).await?;
        peer::receive(&mut reader, MAX_FRAME).await
    }
}
