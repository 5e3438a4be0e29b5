//! Routing of the `quorate compose` subcommands, and those that need no module of their own.

use std::io::Read;

use futures_util::future::LocalBoxFuture;
use quorate_args::{
    Global,
    compose::{ComposeArgs, ComposeCommand, ComposeConvert, ComposeVersion},
};
use quorate_client::{
    error::CliError,
    input::read_limited,
    output::{self, Console, progress},
    session::Session,
};
use quorate_commands::resource::compose::{self, LocalFiles};
use quorate_compose::{MAX_FILE_BYTES, Options};
use quorate_proto::error::{ApiError, Reason};
use serde_json::json;

use crate::{build, config, copy, down, exec, lifecycle, list, logs, port, ps, pull, remove, up};

/// Runs a command that needs no cluster.
pub fn run_offline(
    global: &Global,
    arguments: &ComposeArgs,
    stdin: &mut dyn Read,
    console: &mut Console<'_>,
) -> Result<(), CliError> {
    offline(options(arguments, global.namespace.clone(), stdin)?, &arguments.command, console)
}

/// Runs any subcommand. Boxed, so that the commands are compiled here and not by the caller.
pub fn run<'a>(
    session: &'a mut Session<'_>,
    arguments: ComposeArgs,
    stdin: &'a mut dyn Read,
) -> LocalBoxFuture<'a, Result<(), CliError>> {
    Box::pin(route(session, arguments, stdin))
}

async fn route(session: &mut Session<'_>, arguments: ComposeArgs, stdin: &mut dyn Read) -> Result<(), CliError> {
    if arguments.hides_progress_bars() {
        progress::disable();
    }
    let options = options(&arguments, session.named_namespace.clone(), stdin)?;
    match &arguments.command {
        ComposeCommand::Convert(_) | ComposeCommand::Config(_) | ComposeCommand::Version(_) => {
            offline(options, &arguments.command, &mut session.console)
        }
        ComposeCommand::Up(arguments) => Box::pin(up::run(session, &options, arguments)).await,
        ComposeCommand::Pull(arguments) => Box::pin(pull::run(session, &options, arguments)).await,
        ComposeCommand::Build(arguments) => Box::pin(build::run(session, &options, arguments)).await,
        ComposeCommand::Ls(arguments) => list::run(session, arguments).await,
        ComposeCommand::Down(arguments) => {
            let project = select_project(session, &options).map_err(|error| down::suggest_name(error, "NAME"))?;
            Box::pin(remove::down(session, &options, &project, arguments)).await
        }
        ComposeCommand::Stop(arguments) => {
            let project = select_project(session, &options)?;
            lifecycle::stop(session, &options, &project, arguments).await
        }
        ComposeCommand::Start(arguments) => {
            let project = select_project(session, &options)?;
            lifecycle::start(session, &options, &project, arguments).await
        }
        ComposeCommand::Restart(arguments) => {
            let project = select_project(session, &options)?;
            lifecycle::restart(session, &options, &project, arguments).await
        }
        ComposeCommand::Kill(arguments) => {
            let project = select_project(session, &options)?;
            lifecycle::kill(session, &options, &project, arguments).await
        }
        ComposeCommand::Rm(arguments) => {
            let project = select_project(session, &options)?;
            remove::run(session, &options, &project, arguments, stdin).await
        }
        ComposeCommand::Exec(arguments) => {
            let project = select_project(session, &options)?;
            exec::run(session, &options, &project, arguments).await
        }
        ComposeCommand::Run(arguments) => {
            let project = select_project(session, &options)?;
            Box::pin(crate::run::run(session, &options, &project, arguments)).await
        }
        ComposeCommand::Cp(arguments) => {
            let project = select_project(session, &options)?;
            copy::run(session, &project, arguments).await
        }
        ComposeCommand::Ps(arguments) => {
            let project = select_project(session, &options)?;
            ps::run(session, &options, &project, arguments).await
        }
        ComposeCommand::Logs(arguments) => {
            let project = select_project(session, &options)?;
            logs::run(session, &project, arguments).await
        }
        ComposeCommand::Port(arguments) => {
            let project = select_project(session, &options)?;
            port::run(session, &project, arguments).await
        }
    }
}

fn offline(options: Options, command: &ComposeCommand, console: &mut Console<'_>) -> Result<(), CliError> {
    match command {
        ComposeCommand::Convert(arguments) => convert(options, arguments, console),
        ComposeCommand::Config(arguments) => config::run(options, arguments, console),
        ComposeCommand::Version(arguments) => print_version(arguments, console),
        _ => Err(ApiError::new(Reason::Internal, "failed to run the command", "it needs a cluster").into()),
    }
}

fn options(arguments: &ComposeArgs, namespace: Option<String>, stdin: &mut dyn Read) -> Result<Options, ApiError> {
    let (files, mut input) = (arguments.files(), Vec::new());
    if files.iter().any(|file| file.as_os_str() == "-") {
        input = read_limited(stdin, MAX_FILE_BYTES).map_err(|error| {
            ApiError::new(Reason::BadRequest, "failed to read the Compose file", format!("stdin: {error}"))
        })?;
    }
    Ok(Options {
        project_name: arguments.project_name(),
        project_directory: arguments.project_directory.clone(),
        namespace,
        env_files: arguments.env_file.clone(),
        profiles: arguments.profile.clone(),
        ..compose::options(files, input)?
    })
}

/// Switches the session to the project's namespace, and returns the project's name.
fn select_project(session: &mut Session<'_>, options: &Options) -> Result<String, ApiError> {
    let id = quorate_compose::identify(options, &LocalFiles).map_err(compose::load_error)?;
    session.named_namespace = Some(id.namespace);
    Ok(id.name)
}

fn convert(mut options: Options, arguments: &ComposeConvert, console: &mut Console<'_>) -> Result<(), CliError> {
    options.site.local_node.clone_from(&arguments.node);
    let project = compose::load_objects(&options, console.err)?;
    for resource in project.resources() {
        writeln!(console.out, "---")?;
        output::yaml(&resource.object, console.out)?;
    }
    Ok(())
}

fn print_version(arguments: &ComposeVersion, console: &mut Console<'_>) -> Result<(), CliError> {
    let number = quorate_host::version::version();
    if arguments.short {
        writeln!(console.out, "{number}")?;
    } else if arguments.format == "json" {
        writeln!(console.out, "{}", json!({"version": number}))?;
    } else {
        writeln!(console.out, "quorate {number}")?;
    }
    Ok(())
}
