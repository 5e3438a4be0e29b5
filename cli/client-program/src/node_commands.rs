//! The commands that the client program lacks, and where to run each.

use quorate_args::{Backup, Cluster, Verb, restore::RestoreCommand, site::SiteCommand};
use quorate_client::error::CliError;

const NEW_NODE: &str = "the machine that is to become a node";
const NODE: &str = "the node's machine";

/// Fails if the verb acts on the machine that runs it.
pub(crate) fn refuse(verb: &Verb) -> Result<(), CliError> {
    let (command, machine) = match verb {
        Verb::Init(init) if init.hosts.is_empty() => {
            let hint = format!(
                "name the machines, as in `quorate init root@a root@b root@c`, or run it as root on {NEW_NODE}"
            );
            return Err(refusal("init", &hint));
        }
        Verb::SetupStep(_) => ("setup-step", NEW_NODE),
        Verb::Join(_) => ("join", NEW_NODE),
        Verb::Up(_) => {
            let hint = "`quorate compose up` deploys a Compose project; `quorate init` on a server creates a cluster";
            return Err(refusal("up", hint));
        }
        Verb::Backup(Backup::Restore(_)) => ("backup restore", NEW_NODE),
        Verb::Restore(RestoreCommand::Site(_)) => ("restore site", NEW_NODE),
        Verb::Site(SiteCommand::Restore(_)) => ("site restore", NEW_NODE),
        Verb::Site(SiteCommand::Snapshots(_)) => ("site snapshots", NEW_NODE),
        Verb::Daemon(_) => ("daemon", NODE),
        Verb::Doctor(_) => ("doctor", NODE),
        Verb::Reset(_) => ("reset", NODE),
        Verb::ServeAlone(_) => ("serve-alone", NODE),
        Verb::Unlock(_) => ("unlock", NODE),
        Verb::Autolock(_) => ("autolock", NODE),
        Verb::Cluster(Cluster::Recover(_)) => ("cluster recover", "a surviving member"),
        Verb::Dev(_) | Verb::DevInit(_) => ("dev", "a Linux machine"),
        Verb::IngressProxy(_) => ("ingress-proxy", NODE),
        Verb::PullImage => ("pull-image", NODE),
        Verb::RunSource => ("run-source", NODE),
        Verb::RunOperation => ("run-operation", NODE),
        Verb::RunDashboardCommand => ("run-dashboard-command", NODE),
        Verb::CopyFiles => ("copy-files", NODE),
        Verb::FsGroup { .. } => ("fs-group", NODE),
        Verb::ReleaseVolumes => ("release-volumes", NODE),
        Verb::VolumeBlocks { .. } => ("volume-blocks", NODE),
        Verb::StandbyFiles { .. } => ("standby-files", NODE),
        Verb::VolumeRelay { .. } => ("volume-relay", NODE),
        _ => return Ok(()),
    };
    Err(refusal(command, &format!("run it as root on {machine}, after installing the full package there")))
}

fn refusal(command: &str, hint: &str) -> CliError {
    let because = "this program is only the client, and the command acts on the machine that runs it";
    CliError::usage(format!("failed to run the command `{command}`"), because, hint)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcome(line: &str) -> Result<(), String> {
        let arguments = quorate_args::parse(line.split(' ')).unwrap();
        refuse(&arguments.verb).map_err(|error| error.to_string())
    }

    #[test]
    fn node_commands_say_where_to_run_them() {
        for (line, hint) in [
            ("quorate init", NEW_NODE),
            ("quorate backup restore site.backup", NEW_NODE),
            ("quorate doctor", NODE),
            ("quorate cluster recover", "a surviving member"),
            ("quorate dev up", "a Linux machine"),
            ("quorate up", "quorate compose up"),
        ] {
            let message = outcome(line).unwrap_err();
            assert!(message.contains(hint), "{line}: {message}");
        }
    }

    #[test]
    fn other_subcommands_of_the_same_commands_are_allowed() {
        for line in ["quorate backup save site.backup", "quorate cluster status", "quorate compose up"] {
            assert_eq!(outcome(line), Ok(()), "{line}");
        }
    }
}
