//! The standby copy of some claims, as users see it.

use std::fmt;

use serde::{Deserialize, Serialize};

/// One standby.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct StandbyStatus {
    /// The namespace of the claims.
    pub namespace: String,
    /// The Compose project that they belong to.
    pub project: Option<String>,
    /// The claims that are copied.
    pub claims: Vec<String>,
    /// The claims that start empty after the loss of the primary.
    pub left_out: Vec<String>,
    /// The node that has the data.
    pub primary: String,
    /// Whether that node is Ready and still has the data, so that a failover loses nothing.
    pub is_primary_ready: bool,
    /// The node that keeps the copy.
    pub node: Option<String>,
    /// The copy. `None` if there is no whole one, or if its node has not answered.
    pub copy: Option<StandbyCopy>,
    /// The reason why there is no copy, or why it is behind.
    pub fault: Option<String>,
    /// The seconds without the primary after which the standby takes over. `None` if the owner has chosen manual
    /// failover.
    pub failover_seconds: Option<u64>,
    /// The lasting reason why it cannot take over by itself.
    pub manual_because: Option<String>,
    /// Whether it would take over by itself at present.
    pub is_armed: bool,
}

/// A whole copy, as its node reports it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct StandbyCopy {
    /// The Unix time up to which it has every write.
    pub time: i64,
    /// The seconds since then.
    pub lag_seconds: u64,
    /// The ID of the Compose release that has written its data.
    pub release: Option<String>,
}

impl fmt::Display for StandbyStatus {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "data on {}, ", self.primary)?;
        match (&self.node, &self.copy) {
            (Some(node), Some(copy)) => write!(formatter, "standby on {node}, {} s behind", copy.lag_seconds)?,
            (Some(node), None) => write!(formatter, "standby on {node}, without a usable copy")?,
            (None, _) => write!(formatter, "no standby node")?,
        }
        self.fault.iter().try_for_each(|fault| write!(formatter, " ({fault})"))?;
        match (self.failover_seconds, &self.manual_because) {
            (None, _) => write!(formatter, "; takes over on request"),
            (_, Some(because)) => write!(formatter, "; takes over only on request, because {because}"),
            (Some(seconds), None) if self.is_armed => write!(formatter, "; takes over after {seconds} s"),
            (Some(_), None) => write!(formatter, "; would not take over by itself at present"),
        }
    }
}
