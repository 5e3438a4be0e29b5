//! Checks the machine of a running node from outside its daemon, and changes nothing.

use std::{io, time::Duration};

use futures_util::future::BoxFuture;
use quorate_objects::dual_stack::{DualStack, Family};
use tokio::time::{Instant, sleep};

use super::{
    check::{Check, HostConfig, KnownBridge, Violation},
    reconcile::MAX_PAUSE,
    repair::{is_ruleset_missing, observe},
    requirement::Requirement,
};
use crate::{
    kernel::{netlink::Netlink, nft, sysctl},
    topology::{Mode, TUN_DEVICE},
};

/// How long the daemon may take for a repair: its longest pause, and the pass after it.
const REPAIR_TIMEOUT: Duration = MAX_PAUSE.saturating_add(Duration::from_secs(1));

const RECHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Returns the violations that the daemon does not repair in time. The firewall, the rules for forwarded
/// traffic and the routes to `direct` nodes are left out, because only the daemon knows what they should be.
///
/// # Errors
/// Fails if the links or routes cannot be listed.
pub fn inspect(config: HostConfig) -> BoxFuture<'static, io::Result<Vec<Violation>>> {
    Box::pin(lasting_violations(move || current_violations(config.clone())))
}

/// Checks again while a repair may be under way. The port of every new pod is down or not in hairpin mode
/// for a moment, which is no fault of the machine.
async fn lasting_violations<F>(mut check: impl FnMut() -> F) -> io::Result<Vec<Violation>>
where
    F: Future<Output = io::Result<Vec<Violation>>>,
{
    let deadline = Instant::now() + REPAIR_TIMEOUT;
    let mut lasting = check().await?;
    while lasting.iter().any(|violation| violation.repair.is_some()) && Instant::now() < deadline {
        sleep(RECHECK_INTERVAL).await;
        let current = check().await?;
        lasting.retain(|violation| current.contains(violation));
    }
    Ok(lasting)
}

async fn current_violations(mut config: HostConfig) -> io::Result<Vec<Violation>> {
    let state = observe(&Netlink::connect()?, &config.network).await?;
    let tunnel = state.links.iter().find(|link| link.name == TUN_DEVICE);
    // A node relays, whatever its flags say, if the kernel lacks a feature.
    if tunnel.is_none() && !nft::is_installed(Family::Ipv4) {
        config.mode = Mode::Relay;
        config.network.dual_stack = DualStack::default();
    }
    // The daemon chose the MTU when it started, and the uplink may have changed since.
    config.mtu = tunnel.and_then(|link| u16::try_from(link.mtu).ok()).unwrap_or(config.mtu);
    let bridge = KnownBridge::update(None, &config.network, &state);
    let mut violations = Check {
        config: &config,
        topology: None,
        forwarding: None,
        bridge: bridge.as_ref(),
        state: &state,
        read_setting: &sysctl::read,
    }
    .violations();
    if is_ruleset_missing(&config) {
        violations.push(Violation::without_repair(Requirement::Ruleset, "the nftables rules are missing".to_owned()));
    }
    Ok(violations)
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;
    use crate::host::check::Repair;

    fn no_hairpin(port: u32) -> Violation {
        let message = "quorate_0 is not in hairpin mode".to_owned();
        Violation { requirement: Requirement::Bridge, message, repair: Some(Repair::EnableHairpin { port }) }
    }

    #[tokio::test(start_paused = true)]
    async fn ports_of_new_pods_are_not_reported() {
        let mut port = 0;
        let next_pod = || {
            port += 1;
            ready(Ok(vec![no_hairpin(port)]))
        };
        assert_eq!(lasting_violations(next_pod).await.unwrap(), []);
    }

    #[tokio::test(start_paused = true)]
    async fn violation_that_the_daemon_leaves_is_reported() {
        let lasting = lasting_violations(|| ready(Ok(vec![no_hairpin(1)]))).await.unwrap();
        assert_eq!(lasting, [no_hairpin(1)]);
    }

    #[tokio::test(start_paused = true)]
    async fn violation_without_a_repair_is_reported_at_once() {
        let violation = Violation::without_repair(Requirement::Bridge, "quorate0 is not a bridge".to_owned());
        let started = Instant::now();
        let lasting = lasting_violations(|| ready(Ok(vec![violation.clone()]))).await.unwrap();
        assert_eq!(lasting, [violation]);
        assert_eq!(started.elapsed(), Duration::ZERO);
    }
}
