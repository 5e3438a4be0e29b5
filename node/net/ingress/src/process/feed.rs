//! The daemon's end of a connection to the proxy.

use std::{collections::BTreeSet, io};

use quorate_proto::{clock::Timestamp, kv::txn::Revision};
use tokio::net::UnixStream;

use super::protocol::{
    Channel, FeedMessage, Greeting, Instance, ObjectChange, ProxyStatus, Report, Request, decode, encode, to_json,
};
use crate::metrics;

/// A connection whose purpose is not yet chosen. Each one tells the proxy that it has a daemon.
///
/// Here and in [`Feed`], an error of the kind [`io::ErrorKind::TimedOut`] means that the proxy hangs.
pub struct Connection {
    pub(super) channel: Channel,
    /// What the proxy serves.
    pub greeting: Greeting,
}

/// A connection over which the proxy gets its objects.
pub struct Feed {
    channel: Channel,
}

impl Connection {
    /// Waits for the proxy's greeting.
    ///
    /// # Errors
    /// Fails if the proxy exits or hangs.
    pub async fn open(stream: UnixStream) -> io::Result<Self> {
        let mut channel = Channel::new(stream);
        let greeting = serde_json::from_slice(&channel.response().await?)?;
        Ok(Self { channel, greeting })
    }

    /// Starts a feed. The proxy keeps its routes until the first commit, which replaces all objects.
    ///
    /// # Errors
    /// Fails if the proxy exits or hangs.
    pub async fn into_feed(mut self, instance: Instance) -> io::Result<Feed> {
        self.channel.send(to_json(&Request::Feed(instance))?).await?;
        Ok(Feed { channel: self.channel })
    }
}

impl Feed {
    /// Applies changes atomically, sets the proxy's time, and adds its metrics to this process's.
    ///
    /// # Errors
    /// Fails if the proxy exits or hangs.
    pub async fn commit(
        &mut self,
        changes: Vec<ObjectChange>,
        revision: Revision,
        wall: Timestamp,
    ) -> io::Result<ProxyStatus> {
        for change in changes {
            self.channel.send(encode(&FeedMessage::Change(change))?).await?;
        }
        self.channel.send(encode(&FeedMessage::Commit { revision, wall_millis: wall.as_millisecond() })?).await?;
        let report: Report = decode(&self.channel.response().await?)?;
        metrics::add(report.counts, wall);
        Ok(report.status)
    }

    /// Names the nodes that this one cannot reach while no leader judges them. It applies with the next commit.
    ///
    /// # Errors
    /// Fails if the proxy exits or hangs.
    pub async fn set_disconnected(&mut self, nodes: BTreeSet<String>) -> io::Result<()> {
        self.channel.send(encode(&FeedMessage::Disconnected(nodes))?).await
    }

    /// Waits until the proxy has gone away. Cancel safe.
    pub async fn closed(&mut self) -> io::Error {
        match self.channel.next_frame().await {
            Ok(_) => io::Error::new(io::ErrorKind::InvalidData, "it sent an unexpected message"),
            Err(error) => error,
        }
    }
}
