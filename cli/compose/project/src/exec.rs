//! `quorate compose exec`: run a command in a service's container.
//!
//! Unlike `quorate exec`, it passes standard input and allocates a terminal by default, and it adds
//! no message to the command's exit code.

use std::collections::BTreeMap;

use quorate_args::compose::{ComposeExec, ProcessFlags};
use quorate_client::{
    error::CliError,
    session::Session,
    terminal::{InputSource, remote_io::stream_io},
};
use quorate_commands::resource::pod_selection;
use quorate_compose::{Options, dns_label};
use quorate_objects::pod::run_state;
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::streaming::{ExecOptions, StreamKind, check_arg_count},
};

use crate::replicas;

const FAILED: &str = "failed to run the command";

pub(crate) async fn run(
    session: &mut Session<'_>,
    options: &Options,
    project: &str,
    arguments: &ComposeExec,
) -> Result<(), CliError> {
    if arguments.privileged {
        let because = "a command cannot have more privileges than its pod was admitted with";
        return Err(CliError::usage(FAILED, because, "set `privileged: true` for the service"));
    }
    let (service, command) = split_service(&arguments.words);
    if command.is_empty() {
        return Err(CliError::usage(FAILED, "no command is given", "add it after the service's name"));
    }
    let flags = &arguments.process;
    check_arg_count(command.len().max(flags.env.len()))
        .map_err(|limit| CliError::usage(FAILED, limit.to_string(), "pipe the arguments to the command"))?;
    let variables = variables(&flags.env, &options.environment)?;
    let exec_options = ExecOptions {
        user: flags.user.clone().filter(|user| !user.is_empty()),
        working_directory: flags.workdir.clone().filter(|directory| !directory.is_empty()),
        environment: variables.iter().map(|(name, value)| format!("{name}={value}")).collect(),
        is_detached: flags.detach,
    };
    let pod = replicas::select_one(session, project, service, arguments.index, FAILED).await?;
    if run_state::is_stopped(&pod) {
        let because = format!("service `{service}` of project {project} is not running");
        return Err(ApiError::new(Reason::NotFound, FAILED, because).hint(replicas::STATE_HINT).into());
    }
    if run_state::is_paused(&pod) {
        let error = ApiError::new(Reason::Conflict, FAILED, format!("service `{service}` is paused"));
        return Err(error.hint("run `quorate compose unpause`").into());
    }

    let keyboard = InputSource::stdin()?;
    let Streams { stdin, tty } = Streams::new(flags, &keyboard);
    let purpose = StreamKind::ExecWith { command: command.to_vec(), stdin, tty, options: Box::new(exec_options) };
    let connect = pod_selection::connect_request(session, &pod, Some(dns_label(service)), purpose);
    let summary = connect.failure_summary();
    let mut result = stream_io(session, connect, keyboard, (stdin, tty)).await;
    // The node's errors name the pod, so they are reworded to name the service.
    if let Err(CliError::Api(errors)) = &mut result {
        for error in errors.iter_mut().filter(|error| error.what == summary) {
            error.what = format!("failed to run a command in service {service}");
            if error.hint.as_ref().is_some_and(|hint| hint.contains(pod.name())) {
                error.hint = Some(replicas::STATE_HINT.to_owned());
            }
        }
    }
    exit_with(result?.unwrap_or_default().into())
}

/// The way in which a command is connected to this process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Streams {
    pub(crate) stdin: bool,
    pub(crate) tty: bool,
}

impl Streams {
    pub(crate) fn new(flags: &ProcessFlags, keyboard: &InputSource) -> Self {
        let is_attached = !flags.detach;
        Self { stdin: is_attached && flags.interactive, tty: is_attached && !flags.no_tty && keyboard.is_interactive() }
    }
}

/// Splits the positional arguments into the service and its command.
pub(crate) fn split_service(words: &[String]) -> (&str, &[String]) {
    match words {
        [service, separator, command @ ..] if separator == "--" => (service.as_str(), command),
        [service, command @ ..] => (service.as_str(), command),
        [] => ("", words),
    }
}

/// Resolves the values of `-e`. A name without a value takes that of `environment`, if it has one.
pub(crate) fn variables(
    entries: &[String],
    environment: &BTreeMap<String, String>,
) -> Result<BTreeMap<String, String>, CliError> {
    let mut variables = BTreeMap::new();
    for entry in entries {
        let (name, value) = match entry.split_once('=') {
            Some((name, value)) => (name, Some(value)),
            None => (entry.as_str(), environment.get(entry).map(String::as_str)),
        };
        if name.is_empty() {
            return Err(CliError::usage(FAILED, "a variable of -e has no name", "write NAME=VALUE"));
        }
        if let Some(value) = value {
            variables.insert(name.to_owned(), value.to_owned());
        }
    }
    Ok(variables)
}

/// Ends this program with a command's exit code.
pub(crate) fn exit_with(code: i64) -> Result<(), CliError> {
    match code {
        0 => Ok(()),
        code => Err(CliError::Exit(u8::try_from(code).unwrap_or(1))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variable_without_a_value_comes_from_the_environment() {
        let environment = BTreeMap::from([("SET".to_owned(), "x".to_owned())]);
        let entries = ["A=1", "A=b=2", "EMPTY=", "SET", "UNSET"].map(str::to_owned);
        let resolved = variables(&entries, &environment).unwrap();
        let resolved: Vec<_> = resolved.iter().map(|(name, value)| format!("{name}={value}")).collect();
        assert_eq!(resolved, ["A=b=2", "EMPTY=", "SET=x"]);
        assert_eq!(variables(&["=1".to_owned()], &environment).unwrap_err().cause(), "a variable of -e has no name");
    }

    #[test]
    fn only_a_separator_right_after_the_service_is_dropped() {
        let words = ["web", "--", "ls", "--"].map(str::to_owned);
        assert_eq!(split_service(&words), ("web", &words[2..]));
        assert_eq!(split_service(&words[..1]), ("web", &words[..0]));
    }
}
