//! `quorate compose history`.

use quorate_args::compose::{ComposeHistory, ListFormat};
use quorate_client::{error::CliError, output, session::Session};
use quorate_commands::volume::format;
use quorate_objects::{
    compose::release::{Outcome, Release, Source},
    source::short_commit,
};

use crate::release::{History, copy};

pub(crate) async fn run(session: &mut Session<'_>, project: &str, arguments: &ComposeHistory) -> Result<(), CliError> {
    let mut releases = History::read(session, project).await?.releases;
    releases.retain(|release| !release.is_archived);
    if arguments.format == ListFormat::Json {
        return output::json(&releases, session.console.out);
    }
    if releases.is_empty() {
        return Ok(writeln!(session.console.err, "Project {project} has no releases; `quorate compose up` makes one")?);
    }
    let now = session.clock.wall();
    let has_commits = releases.iter().any(|release| release.commit.is_some());
    let rows = releases.iter().enumerate().map(|(index, release)| {
        let state = match release.outcome {
            Outcome::Deploying => "unfinished",
            Outcome::Started => "started",
            Outcome::Ready => "ready",
            Outcome::Failed => "failed",
        };
        let previous = index.checked_sub(1).and_then(|index| releases.get(index));
        let mut row = vec![
            release.number.to_string(),
            format::age(release.time, now),
            if release.author.is_empty() { "<unknown>".to_owned() } else { release.author.clone() },
            state.to_owned(),
            release.data_before.as_ref().map_or_else(|| "-".to_owned(), copy::describe),
        ];
        row.extend(has_commits.then(|| release.commit.as_deref().map_or("-", short_commit).to_owned()));
        row.push(describe_change(release, previous));
        row
    });
    let mut headings = vec!["RELEASE", "AGE", "AUTHOR", "STATE", "DATA BEFORE"];
    headings.extend(has_commits.then_some("COMMIT"));
    headings.push("CHANGE");
    Ok(output::table(&headings, rows, session.console.out)?)
}

/// Says what a release has changed.
fn describe_change(release: &Release, previous: Option<&Release>) -> String {
    match release.source {
        Source::Rollback { to } => return format!("rollback to {to}"),
        Source::Restore { to } => return format!("restore of {to}"),
        Source::Up if release.is_repetition => return "none, but run again".to_owned(),
        Source::Up | Source::Found | Source::ImageUpdate => {}
    }
    let mut changed = release.images.clone();
    changed.retain(|name, image| previous.is_none_or(|previous| previous.images.get(name) != Some(image)));
    let describe = |(name, image): (String, String)| format!("{name}={}", image.split('@').next().unwrap_or_default());
    let changed: Vec<String> = changed.into_iter().map(describe).collect();
    match previous {
        _ if release.source == Source::ImageUpdate => format!("update of {}", changed.join(" ")),
        _ if !changed.is_empty() => changed.join(" "),
        Some(previous) if previous.retained_images != release.retained_images => "loaded images".to_owned(),
        _ => "configuration".to_owned(),
    }
}
