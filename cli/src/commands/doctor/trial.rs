//! Tries a container and the pod network on a machine without a running node, and reports the outcomes.

use std::path::Path;

use quorate_node::daemon::{
    PodNetworkMode,
    runtime::{RuntimeKind, RuntimeSettings},
    trial::{self, NetworkReport},
};
use quorate_proto::error::chain;

use super::finding::Finding;

/// On a machine without a running node, the check fails if the [trial](self-test.md#before-a-machine-joins) of a
/// container fails.
/// Manual: problems/doctor
pub(super) const CONTAINER: &str = "container";
/// On a machine without a running node, the check fails if the [trial](self-test.md#before-a-machine-joins) of the pod
/// network fails. It warns if a node on this machine would have to use relay mode.
/// Manual: problems/doctor
pub(super) const NETWORK: &str = "network";

const NESTING_FIX: &str = "in an LXC container, enable `nesting` and `keyctl`";

pub(super) async fn container(settings: &RuntimeSettings, data: &Path, kind: RuntimeKind) -> Finding {
    let Err(error) = trial::try_container(settings, data, kind).await else {
        return Finding::ok(CONTAINER, "a container started with a mount from the data directory, and ran a command");
    };
    let fix = match kind {
        RuntimeKind::Docker => "use `--runtime native`, or a --data-dir that the Docker Engine can see",
        RuntimeKind::Native => "choose a --data-dir that is not mounted `noexec`, or another --oci-runtime",
    };
    Finding::failure(CONTAINER, format!("a test container failed: {error}"), format!("{fix}; {NESTING_FIX}"))
}

/// The findings about the pod network, and the mode that a node would use.
pub(super) struct NetworkFindings {
    pub(super) findings: Vec<Finding>,
    pub(super) mode: PodNetworkMode,
}

pub(super) async fn network(mut mode: PodNetworkMode) -> NetworkFindings {
    let NetworkReport { missing, connection } = match trial::try_network(mode).await {
        Ok(report) => report,
        Err(error) => {
            let message = format!("cannot create a network namespace: {error}");
            return NetworkFindings { findings: vec![Finding::failure(NETWORK, message, NESTING_FIX)], mode };
        }
    };
    let mut findings = Vec::new();
    if let Some(missing) = missing {
        mode = PodNetworkMode::Relay;
        let message = "the node relays pod traffic, which is slower and supports no network policy or floating address";
        findings.push(Finding::warning(NETWORK, message, chain(&missing)));
    }
    findings.push(match connection {
        Ok(()) => Finding::ok(NETWORK, "a test pod reached another through a Service"),
        Err(error) => Finding::failure(
            NETWORK,
            format!("pods would have no working network: {}", chain(&error)),
            "install nftables, and the modules of the running kernel: kernel-modules-extra on RHEL, or \
             linux-modules-extra on Ubuntu",
        ),
    });
    NetworkFindings { findings, mode }
}
