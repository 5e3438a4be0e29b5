//! The description of this machine for `quorate init HOST...`.

use std::io::Write;

use quorate_args::FlagValues;
use quorate_client::{
    error::CliError,
    local_node::{self, Health},
    output,
};
use quorate_host::clock::SystemClock;
use quorate_node::daemon::{maintenance, runtime::requirements::Unmet, setup};
use quorate_proto::{clock::Clock as _, rpc::cluster::NodeRole};
use quorate_remote::commands::provision::{self, NodeReport, Report};

use super::{
    CHECK_FAILED, check_machine,
    finding::{Finding, Level},
    load_settings, trial,
};
use crate::service::systemd;

/// The checks that concern only a node with pods.
const POD_CHECKS: [&str; 8] =
    ["runtime", "docker", "cgroups", "routes", "plugins", "selinux", trial::CONTAINER, trial::NETWORK];

/// The checks whose warnings no package resolves.
const LASTING_WARNINGS: [&str; 9] =
    ["clock", "disk", "mtu", "cgroups", "docker", "ports", "routes", "selinux", trial::NETWORK];

/// `is_before_package` means that a package manager will install the recommended packages.
pub(crate) async fn print(
    flags: &FlagValues,
    is_witness: bool,
    is_before_package: bool,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    let settings = load_settings(None, flags)?;
    let stored = setup::stored_node(&settings.data, CHECK_FAILED)?;
    let is_running = !matches!(local_node::health(&settings.socket).await, Health::Unreachable(_));
    // The faults of a node must not keep other machines from joining it.
    let mut findings = if stored.is_none() { Box::pin(check_machine(&settings)).await } else { Vec::new() };
    if stored.is_none() && is_running {
        findings.push(Finding::failure("node", "a daemon with another data directory is running", "stop it"));
    }
    if !is_running && !systemd::is_booted() {
        let fix = "run `quorate up` or `quorate join TOKEN` under its own service manager";
        findings.push(Finding::failure("service", "it does not run systemd", fix));
    }
    let no_runtime = Unmet::NoOciRuntime { reasons: Vec::new() }.to_string();
    let is_in_package =
        |message: &str| message.starts_with(&no_runtime) || message.ends_with("the package `ca-certificates`");
    findings.retain(|finding| !(is_before_package && is_in_package(&finding.message)));
    let awaits_programs = is_before_package && !["nft", "modprobe"].into_iter().all(quorate_process::is_installed);
    findings.retain(|finding| !(awaits_programs && finding.check == trial::NETWORK));
    findings.retain(|finding| !(is_witness && POD_CHECKS.contains(&finding.check)));
    findings.retain(|finding| finding.level != Level::Warning || LASTING_WARNINGS.contains(&finding.check));
    let of_level = |level: Level| {
        let selected = findings.iter().filter(|finding| finding.level == level);
        selected
            .map(|it| provision::Finding { message: it.message.clone(), fix: it.fix.clone().unwrap_or_default() })
            .collect()
    };
    let report = Report {
        name: stored.as_ref().map_or_else(|| maintenance::new_node_name(&settings), |node| node.name.clone()),
        time: SystemClock::start().wall().as_second(),
        listen: settings.listen,
        addresses: maintenance::advertised_addresses(&settings),
        node: stored.map(|node| NodeReport {
            cluster: node.cluster.to_string(),
            has_left: node.left,
            is_member: node.role == NodeRole::Member,
            is_running,
        }),
        failures: of_level(Level::Failure),
        warnings: of_level(Level::Warning),
    };
    output::json(&report, out)
}
