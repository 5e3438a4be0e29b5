//! Keeps a running node's machine in line with the host requirements.
//!
//! A netlink notification starts a check, and a slow poll covers what has none. The node's own repairs
//! cause one more check, which finds nothing. The ruleset is too large to compare, so any transaction on
//! it that is not the node's own replaces it.

use std::{mem, path::PathBuf, sync::Arc, time::Duration};

use quorate_proto::error::chain;
use tokio::time::{Instant, sleep_until};

use super::{
    check::{HostConfig, Repair, Topology, Violation},
    firewall::HostFirewall,
    health::{Health, HostFaults},
    repair::{Repairer, is_ruleset_missing},
    requirement::Requirement,
};
use crate::{
    error::NetworkError,
    kernel::{
        events::NetworkChanges,
        nft,
        nft_socket::{self, NatHooks},
    },
    topology::Mode,
    tunnel::Tunnel,
};

/// Interval for checking what has no notifications: most settings, modules, and legacy iptables.
const POLL_INTERVAL: Duration = Duration::from_secs(15);

/// A slow check is followed by a pause that is this many times as long, up to a limit. That bounds the
/// cost on a machine whose routes change all the time.
const PAUSE_FACTOR: u32 = 4;
pub(super) const MAX_PAUSE: Duration = Duration::from_secs(5);

/// The work that is due.
#[derive(Default)]
struct Pending {
    routing: bool,
    firewall: bool,
    ruleset: bool,
    /// Whether the firewall's exceptions must be installed again, after a failed repair.
    firewall_retry: bool,
}

/// What the data plane has to do about changes to the host.
pub(crate) struct Drift {
    /// Whether it must apply a plan.
    pub(crate) needs_plan: bool,
    /// Whether that plan must replace the whole ruleset.
    pub(crate) is_ruleset_lost: bool,
}

/// Checks and repairs the host requirements of a running node.
pub struct HostReconciler {
    repairer: Repairer,
    changes: NetworkChanges,
    /// A relaying node's proxy maintains its iptables rules instead.
    firewall: HostFirewall,
    _nat_hooks: Option<NatHooks>,
    health: Health,
    pending: Pending,
    /// The input of the last pass. `None` if the next one must run regardless.
    checked: Option<Topology>,
    /// Whether the last pass had a failed repair, which no notification will prompt again.
    must_retry: bool,
    /// Whether another program has changed the ruleset since the node last wrote it.
    is_ruleset_damaged: bool,
    next_poll: Instant,
    /// The time before which notifications wait.
    resume_at: Instant,
}

impl HostReconciler {
    /// Subscribes to changes. `tunnel` is `None` if the node relays, and `originals` is the file for the
    /// original values of settings.
    #[must_use]
    pub fn new(config: HostConfig, tunnel: Option<Arc<Tunnel>>, originals: PathBuf) -> Self {
        let mut nat_hooks = None;
        if config.mode != Mode::Relay {
            match NatHooks::hold(config.network.dual_stack.is_enabled()) {
                Ok(hooks) => nat_hooks = Some(hooks),
                Err(error) => tracing::info!(%error, "failed to hold the NAT hooks, so a flush can cut connections"),
            }
        }
        let now = Instant::now();
        Self {
            repairer: Repairer::new(config, tunnel, Some(originals)),
            changes: NetworkChanges::subscribe(),
            firewall: HostFirewall::default(),
            _nat_hooks: nat_hooks,
            health: Health::default(),
            pending: Pending::default(),
            checked: None,
            must_retry: false,
            is_ruleset_damaged: false,
            next_poll: now + POLL_INTERVAL,
            resume_at: now,
        }
    }

    /// Returns whether the last pass met every essential requirement.
    pub(crate) const fn is_synced(&self) -> bool {
        self.checked.is_some()
    }

    /// Returns whether the last script failed while the rules were missing or damaged.
    pub(crate) fn lacks_ruleset(&self) -> bool {
        self.health.is_unmet(Requirement::Ruleset)
    }

    pub(crate) fn faults(&self) -> HostFaults {
        self.health.faults(Instant::now())
    }

    /// Waits until [`Self::detect_drift`] has something to do. Cancel safe.
    pub(crate) async fn changed(&mut self) {
        if Instant::now() < self.resume_at {
            sleep_until(self.resume_at).await;
        }
        loop {
            self.read_changes();
            let can_check_firewall = self.pending.firewall && !self.firewall.is_repairing();
            if self.pending.routing || self.pending.ruleset || self.pending.firewall_retry || can_check_firewall {
                return;
            }
            let outcome = tokio::select! {
                () = self.changes.readable() => continue,
                outcome = self.firewall.finish_repair() => outcome,
            };
            match outcome {
                Ok(true) => self.record_repair(Requirement::Firewall, "the rules for pod traffic were changed"),
                Ok(false) => {}
                Err(error) => {
                    tracing::debug!(error = %chain(&error), "failed to repair the firewall rules for pod traffic");
                    self.pending.firewall_retry = true;
                }
            }
        }
    }

    /// Takes the work that notifications and the poll have made due.
    pub(crate) fn detect_drift(&mut self) -> Drift {
        let now = Instant::now();
        self.read_changes();
        if now >= self.next_poll {
            self.next_poll = now + POLL_INTERVAL;
            self.repairer.is_bridge_overdue = true;
            self.repairer.read_forwarding_facts();
            self.pending.routing = true;
            self.pending.firewall = true;
            self.pending.ruleset |= is_ruleset_missing(&self.repairer.config);
        }
        let due = mem::take(&mut self.pending);
        if due.firewall {
            // A running repair may have listed the rules before the change.
            self.pending.firewall = self.firewall.is_repairing();
            self.firewall.start_repair(&self.repairer.config.network);
        }
        if due.ruleset {
            self.is_ruleset_damaged = true;
            self.record_repair(Requirement::Ruleset, "the nftables rules were changed");
        }
        let needs_check = due.routing || self.must_retry;
        if needs_check {
            self.checked = None;
        }
        self.resume_at = self.resume_at.max(now + self.health.pause(now));
        Drift { needs_plan: needs_check || due.ruleset || due.firewall_retry, is_ruleset_lost: due.ruleset }
    }

    /// Repairs settings, links and routes, unless neither they nor the topology have changed. Fails if an
    /// essential repair has failed.
    pub(crate) async fn sync(&mut self, topology: Topology) -> Result<(), NetworkError> {
        if self.checked.as_ref() == Some(&topology) {
            return Ok(());
        }
        self.checked = None;
        self.must_retry = true;
        let started = Instant::now();
        let converged = self.repairer.converge(&topology).await;
        let now = Instant::now();
        self.resume_at = self.resume_at.max(now + ((now - started) * PAUSE_FACTOR).min(MAX_PAUSE));
        let mut pass = converged.map_err(NetworkError::kernel("list the links and routes"))?;
        for violation in mem::take(&mut pass.repaired) {
            // Every new pod needs this repair.
            if !matches!(violation.repair, Some(Repair::EnableHairpin { .. })) {
                self.record_violation_repaired(violation);
            }
        }
        for requirement in Requirement::ALL {
            if !matches!(requirement, Requirement::Ruleset | Requirement::Firewall) {
                let first = pass.remaining.iter().find(|violation| violation.requirement == requirement);
                self.health.set(requirement, first.map(|violation| violation.message.clone()), now);
            }
        }
        self.must_retry = pass.remaining.iter().any(|violation| violation.repair.is_some());
        pass.check_essential()?;
        self.checked = Some(topology);
        Ok(())
    }

    /// Installs the exceptions in other firewalls on the first call, and again after a failure.
    pub(crate) async fn sync_firewall(&mut self) -> Result<(), NetworkError> {
        let result = self.firewall.install(&self.repairer.config.network).await;
        self.health.set(Requirement::Firewall, result.as_ref().err().map(|error| chain(error)), Instant::now());
        result
    }

    /// Applies a script to Quorate's tables, and tells its notifications from those of other programs.
    pub(crate) async fn apply_ruleset(&mut self, script: &str) -> Result<(), NetworkError> {
        let before = nft_socket::generation().ok();
        self.read_changes();
        let result = nft::apply(script).await;
        let changes = self.changes.read();
        let own_transactions = u32::from(result.is_ok());
        // A large script overflows the socket by itself, which is harmless if no other program has committed.
        let after = nft_socket::generation().ok();
        let is_alone = before.zip(after).is_none_or(|(before, after)| after.wrapping_sub(before) == own_transactions);
        self.pending.routing |= changes.routing;
        self.pending.firewall |= changes.firewall && !is_alone;
        self.pending.ruleset |= changes.ruleset_transactions > own_transactions || (changes.is_incomplete && !is_alone);
        self.is_ruleset_damaged &= result.is_err();
        // A rejected script leaves the previous rules in force. All nodes derive it from the same objects, so
        // a fault would take every pod of the cluster out of service.
        let lacks_rules = result.is_err() && (self.is_ruleset_damaged || is_ruleset_missing(&self.repairer.config));
        let fault = result.as_ref().err().filter(|_| lacks_rules).map(|error| chain(error));
        self.health.set(Requirement::Ruleset, fault, Instant::now());
        result
    }

    fn read_changes(&mut self) {
        let changes = self.changes.read();
        self.pending.routing |= changes.routing;
        if self.repairer.config.mode != Mode::Relay {
            self.pending.firewall |= changes.firewall;
            self.pending.ruleset |= changes.ruleset_transactions > 0 || changes.is_incomplete;
        }
    }

    fn record_repair(&mut self, requirement: Requirement, message: &str) {
        self.record_violation_repaired(Violation::without_repair(requirement, message.to_owned()));
    }

    fn record_violation_repaired(&mut self, violation: Violation) {
        tracing::info!(requirement = violation.requirement.name(), found = violation.message, "repairing the host");
        self.health.record_repair(violation, Instant::now());
    }
}
