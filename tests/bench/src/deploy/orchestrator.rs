//! Either side, by the same words.
//!
//! Invariant: while one side is there, the other has no containers, and Swarm is not there at all.

use quorate_tests::stores::Failure;

use crate::{hosts::Hosts, quorate::Ours, swarm::Swarm};

/// What runs containers on the hosts now.
pub(crate) enum Side<'h> {
    Ours(Ours<'h>),
    Swarm(Swarm),
}

impl<'h> Side<'h> {
    /// Ours is 0, Swarm is 1.
    pub(crate) async fn begin(side: usize, hosts: &'h Hosts) -> Result<Self, Failure> {
        Ok(match side {
            0 => Self::Ours(Ours::connect(hosts).await?),
            _ => Self::Swarm(Swarm::form(hosts).await?),
        })
    }

    pub(crate) const fn name(&self) -> &'static str {
        match self {
            Self::Ours(_) => "ours ",
            Self::Swarm(_) => "Swarm",
        }
    }

    /// Asks for so many replicas; done when that is agreed on, long before they run.
    pub(crate) async fn run(&self, name: &str, replicas: usize) -> Result<(), Failure> {
        match self {
            Self::Ours(ours) => ours.run(name, replicas).await,
            Self::Swarm(swarm) => swarm.run(name, replicas).await,
        }
    }

    /// The host that leads.
    pub(crate) async fn leader(&self) -> Result<&'static str, Failure> {
        match self {
            Self::Ours(ours) => ours.leader().await,
            Self::Swarm(swarm) => swarm.leader().await,
        }
    }

    /// Lets new replicas on these hosts only; those that run stay.
    pub(crate) async fn admit(&self, hosts: &[&str]) -> Result<(), Failure> {
        match self {
            Self::Ours(ours) => ours.admit(hosts).await,
            Self::Swarm(swarm) => swarm.admit(hosts).await,
        }
    }

    /// Removes all that this side has, and waits until it is gone.
    pub(crate) async fn end(self, hosts: &Hosts) -> Result<(), Failure> {
        match self {
            Self::Ours(ours) => ours.leave().await?,
            Self::Swarm(swarm) => swarm.leave().await?,
        }
        hosts.empty().await
    }
}
