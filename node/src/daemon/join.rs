//! How this machine becomes a member: it asks to, then writes down who it is.
//!
//! What it asks by is on its disk until its node runs (`node/mesh/src/join/begun.rs`). So whenever it is switched off in between, the same
//! command asks again by the same request, and gets the same answer: what was written down of the first one counts for nothing.
//!
//! Invariant: nothing is thrown away that a node has ever run by, unless `--fresh` says so and the cluster has admitted this machine.

use std::sync::Arc;

use quorate_mesh::join::{self, Joiner};
use quorate_proto::{
    error::{Reason, Refusal},
    join_token::Token,
};
use tokio_util::sync::CancellationToken;

use super::{Daemon, NOT_STARTED};
use crate::{
    daemon::data_dir::{HomeError, Record},
    membership::{join_approval::Place, registration},
};

impl Daemon {
    /// What this machine remembers of a node, if it is one already; `None` if it is to join, for the first time or again.
    pub(super) fn joined(&self) -> Result<Option<Record>, Refusal> {
        let remembered = match self.home.startable() {
            Err(HomeError::Joining(_)) => self.home.forget().map(|()| None),
            remembered => remembered,
        };
        remembered.map_err(|error| error.refusal(NOT_STARTED))
    }

    /// Joins the cluster of a token and writes down who this node is; with `fresh` in place of what was there.
    pub(super) async fn join(
        &self,
        token: &Token,
        fresh: bool,
        shutdown: &CancellationToken,
    ) -> Result<Record, Refusal> {
        registration::check_name(&self.name, registration::NOT_JOINED)?;
        // The token is spent for whoever is admitted, also if nothing of that can be written down.
        self.home.has_room().map_err(|error| error.refusal(NOT_STARTED))?;
        let joiner = Joiner {
            name: &self.name,
            addresses: self.addresses.clone(),
            build: env!("CARGO_PKG_VERSION"),
            home: self.home.path(),
        };
        let grant = join::join(token, joiner, Arc::clone(&self.clock), &*self.random, shutdown).await?;
        let place: Place = serde_json::from_slice(&grant.settings).map_err(|error| {
            Refusal::new(Reason::Internal, registration::NOT_JOINED, format!("the answer cannot be used: {error}"))
                .hint("both machines should run the same version of quorate")
        })?;
        let record = Record {
            name: grant.name,
            incarnation: 0,
            pod_range: place.pod_range,
            cluster: place.cluster,
            peers: grant.peers,
            founding: None,
            has_store: false,
            left: false,
            epoch: place.epoch,
            recovering: None,
            adoption: None,
        };
        if fresh {
            self.home.forget().map_err(|error| error.refusal(NOT_STARTED))?;
        }
        self.write_down(&grant.identity, &grant.cluster_key, &record)?;
        Ok(record)
    }
}

#[cfg(test)]
mod tests;
