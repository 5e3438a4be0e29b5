//! Looks for another process with the identity of this node: its data directory was copied while it runs elsewhere.
//!
//! Invariant: whoever only looks claims nothing, so the other process goes on undisturbed.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use quorate_proto::clock::Clock;
use tokio::time::timeout;

use crate::{pki::identity::Identity, quic::outbound};

/// How long it may take to answer. A machine that has moved starts so much later.
const ANSWER: Duration = Duration::from_secs(2);

/// At which of these addresses a process answers with this very identity, if one does. Needs a tokio runtime.
pub async fn twin(identity: &Identity, addresses: &[SocketAddr], clock: &Arc<dyn Clock>) -> Option<SocketAddr> {
    let mut asked: FuturesUnordered<_> = addresses
        .iter()
        .map(|address| async move { (*address, outbound::who(*address, &identity.credentials, clock).await) })
        .collect();
    let found = async {
        while let Some((address, answer)) = asked.next().await {
            if answer == Ok(identity.node) {
                return Some(address);
            }
        }
        None
    };
    timeout(ANSWER, found).await.ok().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Start, Still, authority, identity, within};

    #[tokio::test]
    async fn a_copy_of_a_node_finds_that_node_and_takes_nobody_else_for_it() {
        let ca = authority(1);
        let (n1, n2) = (Start::new(identity(&ca, 1)).run(), Start::new(identity(&ca, 2)).run());
        let nobody = SocketAddr::from(([127, 0, 0, 1], 9));
        let clock: Arc<dyn Clock> = Arc::new(Still::default());
        let copy = identity(&ca, 1);
        let look = async |addresses: &[SocketAddr]| within(twin(&copy, addresses, &clock)).await;
        assert_eq!(look(&[nobody, n2.address(), n1.address()]).await, Some(n1.address()));
        assert_eq!(look(&[nobody, n2.address()]).await, None);
        assert_eq!(look(&[]).await, None);
        assert_eq!(*n1.mesh.later_start().borrow(), None, "it goes on");
    }
}
