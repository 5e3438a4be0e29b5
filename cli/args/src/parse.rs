//! Command-line parsing with `kubectl` and `docker` compatibility.
//!
//! Boolean flags accept `=true` and `=false`, and Docker's spellings work where they are unambiguous.

use std::ffi::OsString;

use clap::{
    CommandFactory as _, Parser as _,
    error::{ContextKind, Error, ErrorKind},
};

use crate::{
    compose::{self, ComposeCommand},
    groups::{with_grouped_help, with_short_help},
    tips::{UnknownCommand, error_context, with_tip},
    verb::{Arguments, Verb},
};

/// Parses a command line.
///
/// # Errors
/// Fails if the command line is invalid, or requests help or the version.
pub fn parse(words: impl IntoIterator<Item = impl Into<OsString>>) -> Result<Arguments, Error> {
    let words: Vec<OsString> = words.into_iter().map(Into::into).collect();
    if matches!(&words[..], [_, help, all, ..] if (help == "help" || help == "--help") && (all == "--all" || all == "all"))
    {
        return Err(with_grouped_help(Arguments::command())
            .try_get_matches_from(["quorate", "--help"])
            .err()
            .unwrap_or_else(|| Error::new(ErrorKind::DisplayHelp)));
    }
    // The words `compose` and `logs` may also be values or parts of another command.
    if let Some(rewritten) = compose::spell_out_tail(&words)
        && let Ok(mut arguments) = parse_words(rewritten.words)
        && let Verb::Compose(parsed) = &mut arguments.verb
        && let ComposeCommand::Logs(logs) = &mut parsed.command
    {
        if arguments.global.namespace.is_none() {
            logs.ambiguous_namespace = Some(rewritten.value);
        }
        return Ok(arguments);
    }
    parse_words(words)
}

fn parse_words(mut words: Vec<OsString>) -> Result<Arguments, Error> {
    loop {
        match Arguments::try_parse_from(&words) {
            Err(error) if normalize_bool_flag(&error, &mut words) || rewrite_docker_spelling(&error, &mut words) => {}
            // Grouping renders the help, which other command lines should not pay for.
            Err(error) if is_help(&error) => {
                let grouped = with_short_help(Arguments::command()).try_get_matches_from(&words);
                return Err(grouped.err().unwrap_or(error));
            }
            read => return read.map_err(|error| with_tip(error, &words)),
        }
    }
}

fn is_help(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand)
}

/// Rewrites `--flag=true` as `--flag` and removes `--flag=false`. Returns whether `words` changed.
fn normalize_bool_flag(error: &Error, words: &mut Vec<OsString>) -> bool {
    let (Some(flag), Some(value)) =
        (error_context(error, ContextKind::InvalidArg), error_context(error, ContextKind::InvalidValue))
    else {
        return false;
    };
    let written = OsString::from(format!("{flag}={value}"));
    let position = words.iter().position(|word| *word == written);
    match (error.kind(), value, position) {
        (ErrorKind::TooManyValues, "true", Some(at)) => words[at] = flag.into(),
        (ErrorKind::TooManyValues, "false", Some(at)) => drop(words.remove(at)),
        _ => return false,
    }
    true
}

/// Rewrites Docker's spelling of a command, if it has one meaning here. Returns whether `words` changed.
fn rewrite_docker_spelling(error: &Error, words: &mut Vec<OsString>) -> bool {
    let Some(unknown) = UnknownCommand::of(error, words) else { return false };
    let first_known =
        |names: &[&'static str]| names.iter().copied().find(|name| unknown.parent.find_subcommand(name).is_some());
    let at = unknown.position;
    let (start, replacement) = match (unknown.parent.get_name(), unknown.word) {
        ("node", "rm") if words[at - 1] == "node" => (at - 1, vec!["delete", "node"]),
        ("node", "ls" | "list") if words[at - 1] == "node" => (at - 1, vec!["nodes"]),
        ("quorate", "images") => (at, vec!["image", "list"]),
        ("quorate", "rmi") => (at, vec!["image", "remove"]),
        ("image" | "notify", "rm") => (at, vec!["remove"]),
        ("context", "rm") => (at, vec!["delete"]),
        (_, "ls" | "list") => (at, Vec::from_iter(first_known(&["list", "ls", "show"]))),
        _ => return false,
    };
    if replacement.is_empty() || replacement == [unknown.word] {
        return false;
    }
    words.splice(start..=at, replacement.into_iter().map(OsString::from));
    true
}

#[cfg(test)]
mod tests {

    use super::*;

    fn parse_line(line: &str) -> Result<Arguments, String> {
        parse(line.split(' ')).map_err(|error| error.to_string())
    }

    #[test]
    fn boolean_flags_accept_explicit_values() {
        let line = "quorate delete pod web --ignore-not-found=true --now=false --wait=false --force=true";
        let Verb::Delete(delete) = parse_line(line).unwrap().verb else { panic!("unexpected verb") };
        assert!(delete.ignore_not_found && delete.force && !delete.now && !delete.wait);
        let message = parse_line("quorate delete pod web --now=maybe").unwrap_err();
        assert!(message.contains("unexpected value 'maybe' for '--now'"), "{message}");
        let Verb::Exec(exec) = parse_line("quorate exec --tty=true web -- ls --all=true").unwrap().verb else {
            panic!("unexpected verb")
        };
        assert_eq!((exec.tty, exec.command), (true, vec!["ls".to_owned(), "--all=true".to_owned()]));
    }

    #[test]
    fn swarm_node_rm_deletes_nodes() {
        let Verb::Delete(delete) = parse_line("quorate --context shop node rm n3 n4").unwrap().verb else {
            panic!("unexpected verb")
        };
        assert_eq!(delete.what, ["node", "n3", "n4"]);
    }

    #[test]
    fn docker_spellings_are_accepted() {
        for (docker, own) in [
            ("image ls", "image list"),
            ("images", "image list"),
            ("-n images images", "-n images image list"),
            ("rmi web", "image remove web"),
            ("node ls", "nodes"),
            ("context ls", "context list"),
            ("context rm old", "context delete old"),
            ("backup ls", "backup list"),
            ("notify ls", "notify show"),
            ("compose list", "compose ls"),
            ("info", "status"),
        ] {
            let parsed = |line: &str| format!("{:?}", parse_line(&format!("quorate {line}")).unwrap());
            assert_eq!(parsed(docker), parsed(own));
        }
    }
}
