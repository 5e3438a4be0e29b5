//! The dashboard's `quorate compose` and `quorate volume` commands.
//!
//! Their arguments come from the CLI's parser, so that they have its defaults and its checks.
//!
//! Invariant: a user's text is joined to its flag by `=`, or follows `--`, so it never becomes a flag.

use std::io;

use clap::Parser;
use quorate_args::{Verb, compose::ComposeArgs, volume::VolumeCommand};
use quorate_client::{error::CliError, session::Session};
use quorate_compose_project::edit::{self, Edit};
use quorate_dashboard::{ProjectAction, VolumeAction};

#[derive(Debug, Parser)]
#[command(no_binary_name = true)]
struct ComposeLine {
    #[command(flatten)]
    arguments: ComposeArgs,
}

#[derive(Debug, Parser)]
#[command(no_binary_name = true)]
struct VolumeLine {
    #[command(subcommand)]
    command: VolumeCommand,
}

/// Runs an action on a project of the session's namespace.
pub(super) async fn run_compose(session: &mut Session<'_>, name: &str, action: ProjectAction) -> Result<(), CliError> {
    match action {
        ProjectAction::Files => edit::print_files(session, name).await,
        ProjectAction::Deploy { release, files, environment, dry_run } => {
            edit::deploy(session, name, Edit { release, files, environment, dry_run }).await
        }
        action => quorate_compose_project::run_without_files(session, compose_arguments(name, action)?).await,
    }
}

/// Runs an action on volumes of the session's namespace.
pub(super) async fn run_volume(session: &mut Session<'_>, action: VolumeAction) -> Result<(), CliError> {
    quorate_commands::run(session, Verb::Volume(volume_command(action)?), &mut io::empty()).await
}

fn compose_arguments(name: &str, action: ProjectAction) -> Result<ComposeArgs, CliError> {
    let mut words = vec![format!("--project-name={name}")];
    match action {
        ProjectAction::Status => words.extend(owned(&["ps", "--all", "--format=json"])),
        ProjectAction::Restart => words.push("restart".to_owned()),
        ProjectAction::Stop => words.push("stop".to_owned()),
        ProjectAction::Start => words.push("start".to_owned()),
        ProjectAction::Backup => words.push("backup".to_owned()),
        ProjectAction::Rollback { release, data } => {
            words.extend(owned(&["rollback", "--yes", &release.to_string()]));
            words.extend(data.then(|| "--data".to_owned()));
        }
        ProjectAction::Delete { volumes } => {
            words.push("down".to_owned());
            words.extend(volumes.then(|| "--volumes".to_owned()));
        }
        // They have no command line, so the parser refuses them.
        ProjectAction::Files | ProjectAction::Deploy { .. } => {}
        ProjectAction::Restore { snapshot, node } => {
            words.extend(owned(&["restore", "--yes"]));
            words.extend(snapshot.map(|id| format!("--snapshot={id}")));
            words.extend(node.map(|node| format!("--node={node}")));
        }
        ProjectAction::Move { node } => words.extend(owned(&["move", "--", &node])),
        ProjectAction::Failover { accepts_loss: true } => words.extend(owned(&["failover", "--yes"])),
        ProjectAction::Failover { accepts_loss: false } => words.extend(owned(&["failover"])),
    }
    parse::<ComposeLine>(words).map(|line| line.arguments)
}

fn volume_command(action: VolumeAction) -> Result<VolumeCommand, CliError> {
    let words = match action {
        VolumeAction::Operations => owned(&["operations", "--output=json"]),
        VolumeAction::Snapshots => owned(&["snapshots", "--output=json"]),
        VolumeAction::Backup { claims } => [owned(&["backup", "--"]), claims].concat(),
        VolumeAction::Restore { claim, snapshot } => {
            let mut words = owned(&["restore", "--yes"]);
            words.extend(snapshot.map(|id| format!("--snapshot={id}")));
            words.extend(owned(&["--", &claim]));
            words
        }
        VolumeAction::Move { claim, node } => owned(&["move", "--", &claim, &node]),
    };
    parse::<VolumeLine>(words).map(|line| line.command)
}

fn owned(words: &[&str]) -> Vec<String> {
    words.iter().copied().map(str::to_owned).collect()
}

fn parse<Line: Parser>(words: Vec<String>) -> Result<Line, CliError> {
    Line::try_parse_from(words).map_err(|error| {
        // The further lines describe a command line, which the user has not written.
        let message = error.to_string();
        let because = message.lines().next().unwrap_or_default().trim_start_matches("error: ");
        CliError::usage("failed to run the command", because, "check the names in the request")
    })
}

#[cfg(test)]
mod tests {
    use quorate_args::compose::ComposeCommand;

    use super::*;

    #[test]
    fn every_project_action_parses_and_its_text_selects_no_file() {
        let text = || "--file=compose.yaml".to_owned();
        for action in [
            ProjectAction::Status,
            ProjectAction::Restart,
            ProjectAction::Stop,
            ProjectAction::Start,
            ProjectAction::Backup,
            ProjectAction::Restore { snapshot: Some(text()), node: Some(text()) },
            ProjectAction::Move { node: text() },
        ] {
            let is_move = matches!(action, ProjectAction::Move { .. });
            let arguments = compose_arguments(&text(), action).unwrap();
            assert_eq!(arguments.project_name(), Some(text()));
            assert!(arguments.files().is_empty(), "{arguments:?}");
            assert_eq!(matches!(arguments.command, ComposeCommand::Move(_)), is_move);
        }
    }

    #[test]
    fn text_of_a_volume_action_stays_a_value() {
        let text = || "--force".to_owned();
        let restore = volume_command(VolumeAction::Restore { claim: text(), snapshot: Some(text()) });
        let Ok(VolumeCommand::Restore(restore)) = restore else { panic!("unexpected command") };
        assert_eq!((restore.claims, restore.snapshot), (vec![text()], Some(text())));
        assert!(!restore.force && !restore.wait.no_wait);

        let moved = volume_command(VolumeAction::Move { claim: "data".to_owned(), node: text() });
        let Ok(VolumeCommand::Move(moved)) = moved else { panic!("unexpected command") };
        assert_eq!((moved.node, moved.force), (text(), false));

        let backup = volume_command(VolumeAction::Backup { claims: vec!["--all".to_owned()] });
        assert!(matches!(backup, Ok(VolumeCommand::Backup(backup)) if !backup.all));
        assert!(volume_command(VolumeAction::Backup { claims: Vec::new() }).is_err());
    }
}
