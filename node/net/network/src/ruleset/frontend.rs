//! The Service ports that the kernel translates.

use std::{net::SocketAddr, sync::Arc};

use imbl::OrdMap;
use ipnet::IpNet;

use crate::service_table::{Affinity, ListenAddr};

/// All frontends. Clones share structure, so their difference is cheap to find.
pub(crate) type Frontends = OrdMap<ListenAddr, Frontend>;

/// The targets of one address and port.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Frontend {
    /// The endpoints that receive new connections, in the same order on every node.
    pub(crate) endpoints: Arc<[SocketAddr]>,
    /// If not empty, these replace `endpoints` for this node's own processes and pods.
    pub(crate) internal_endpoints: Vec<SocketAddr>,
    pub(crate) affinity: Option<Affinity>,
    /// The only clients that may connect.
    pub(crate) source_ranges: Option<Vec<IpNet>>,
}

impl Frontend {
    /// Returns whether the port has endpoints, and needs no chain of its own.
    pub(super) fn is_plain(&self) -> bool {
        let is_same_for_all = self.internal_endpoints.is_empty() && self.source_ranges.is_none();
        !self.endpoints.is_empty() && self.affinity.is_none() && is_same_for_all
    }
}
