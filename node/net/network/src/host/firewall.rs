//! Lets pod traffic pass Docker's iptables rules and the host's firewall.
//!
//! Checking those rules runs several programs. The repair therefore runs in the background,
//! where it cannot delay an endpoint change.

use std::{future::pending, io, sync::Arc, time::Duration};

use tokio::{sync::Mutex, task::JoinSet, time::sleep};

use crate::{
    error::NetworkError,
    kernel::{
        firewalld,
        iptables::{self, IptablesRules},
        local_route,
    },
    pod_network::PodNetwork,
};

/// Delay before a repair, because a firewall reloads its rules in several steps.
const SETTLE_DELAY: Duration = Duration::from_millis(200);

/// Quorate's exceptions in the firewalls of other programs.
#[derive(Default)]
pub(super) struct HostFirewall {
    /// `None` until the rules of the relay have been removed.
    rules: Arc<Mutex<Option<IptablesRules>>>,
    is_installed: bool,
    /// Holds at most one task, which is aborted on drop.
    repair: JoinSet<Result<bool, NetworkError>>,
}

impl HostFirewall {
    /// Installs the exceptions on the first call, and again after a failure.
    pub(super) async fn install(&mut self, network: &PodNetwork) -> Result<(), NetworkError> {
        if !self.is_installed {
            sync(&self.rules, network).await?;
            self.is_installed = true;
        }
        Ok(())
    }

    /// Starts to restore any exceptions that another program has removed.
    pub(super) fn start_repair(&mut self, network: &PodNetwork) {
        if self.is_installed && self.repair.is_empty() {
            let (rules, network) = (Arc::clone(&self.rules), network.clone());
            self.repair.spawn(async move {
                sleep(SETTLE_DELAY).await;
                sync(&rules, &network).await
            });
        }
    }

    pub(super) fn is_repairing(&self) -> bool {
        !self.repair.is_empty()
    }

    /// Waits for the end of a repair, and returns whether it has restored anything. After a failure,
    /// [`Self::install`] retries it. Cancel safe.
    pub(super) async fn finish_repair(&mut self) -> Result<bool, NetworkError> {
        let outcome = match self.repair.join_next().await {
            Some(Ok(outcome)) => outcome,
            Some(Err(error)) => Err(NetworkError::kernel("repair the firewall rules")(io::Error::other(error))),
            None => pending().await,
        };
        self.is_installed &= outcome.is_ok();
        outcome
    }
}

/// Installs the exceptions that are missing. Returns whether any iptables rules were.
async fn sync(rules: &Mutex<Option<IptablesRules>>, network: &PodNetwork) -> Result<bool, NetworkError> {
    let mut rules = rules.lock().await;
    // An earlier run of the daemon may have relayed. The ruleset replaces its route and its redirects.
    if rules.is_none() {
        local_route::remove_pod_route(network.range).await?;
        iptables::if_installed(iptables::remove_redirects().await)?;
    }
    let rules = rules.get_or_insert_default();
    let allowed = iptables::if_installed(rules.allow_forwarded_traffic(network).await);
    // The two firewalls are independent, so a module that iptables lacks does not hold up the other.
    firewalld::trust(network.pod_ranges()).await?;
    allowed?;
    Ok(rules.take_has_written())
}
