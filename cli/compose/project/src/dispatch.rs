//! Routing of the `quorate compose` subcommands, and the subcommands that need no module of their own.

use std::io::{self, Read};

use futures_util::future::LocalBoxFuture;
use quorate_args::{
    Global,
    compose::{ComposeArgs, ComposeCommand, ComposeConvert, ComposeVersion},
};
use quorate_client::{
    error::CliError,
    input::read_limited,
    output::{self, Console, progress},
    session::{Filter, Session},
};
use quorate_commands::resource::compose::{self, LocalFiles};
use quorate_compose::{MAX_FILE_BYTES, Options, ProjectId};
use quorate_objects::kinds::PODS;
use quorate_proto::error::{ApiError, Reason};
use serde_json::json;

use crate::{
    build, config, copy, data, definitions, down, dry_run, exec, history, lifecycle, list, logs, port, ps, pull,
    remove, request, rollback, settings, status, up, views,
};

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
    Box::pin(async move {
        let options = options(&arguments, session.named_namespace.clone(), stdin)?;
        Box::pin(route(session, &arguments, options, stdin)).await
    })
}

/// Runs a subcommand on the project that `-p` names, without the files, the environment or the programs of this machine.
pub fn run_without_files<'a>(
    session: &'a mut Session<'_>,
    arguments: ComposeArgs,
) -> LocalBoxFuture<'a, Result<(), CliError>> {
    use ComposeCommand::{
        Backup, Down, Failover, Ls, Move, Operation, Pause, Ps, Restart, Restore, Rollback, Start, Stop, Unpause,
    };
    Box::pin(async move {
        let needs_no_files = matches!(
            arguments.command,
            Backup(_)
                | Down(_)
                | Failover(_)
                | Rollback(_)
                | Ls(_)
                | Move(_)
                | Operation(_)
                | Pause(_)
                | Ps(_)
                | Restart(_)
                | Restore(_)
                | Start(_)
                | Stop(_)
                | Unpause(_)
        );
        if !needs_no_files {
            return Err(CliError::usage("failed to run the command", "it needs local files", "run it in a terminal"));
        }
        let options = Options {
            ignores_files: true,
            project_name: arguments.project_name(),
            namespace: session.named_namespace.clone(),
            ..Options::default()
        };
        Box::pin(route(session, &arguments, options, &mut io::empty())).await
    })
}

async fn route(
    session: &mut Session<'_>,
    arguments: &ComposeArgs,
    options: Options,
    stdin: &mut dyn Read,
) -> Result<(), CliError> {
    if arguments.hides_progress_bars() {
        progress::disable();
    }
    session.console.out.set_for_compose(!arguments.verbose);
    let command = &arguments.command;
    match command {
        ComposeCommand::Convert(_) | ComposeCommand::Config(_) | ComposeCommand::Version(_) => {
            return offline(options, command, &mut session.console);
        }
        ComposeCommand::Ls(arguments) => return list::run(session, arguments).await,
        _ => {}
    }

    let id = match quorate_compose::identify(&options, &LocalFiles).map_err(compose::load_error) {
        Err(error) if matches!(command, ComposeCommand::Down(_)) => Err(down::suggest_name(error, "NAME")),
        identified => identified,
    }?;
    let is_derived = options.namespace.is_none() && options.project_name.is_none();
    session.named_namespace = Some(id.namespace.clone());
    let mut result = Box::pin(run_identified(session, arguments, options, &id, stdin)).await;
    if let Err(CliError::Api(errors)) = &mut result
        && let Some(refusal) = errors.iter_mut().find(|error| is_derived && error.reason == Reason::Forbidden)
        && session.list(&PODS, &Filter::default()).await.is_err_and(|error| error.reason == Reason::Forbidden)
    {
        let origin = format!("the namespace {} is named after the project's file or directory", id.namespace);
        refusal.hint = Some(format!("{origin}; select your own with -p NAME or -n NAMESPACE"));
    }
    result
}

async fn run_identified(
    session: &mut Session<'_>,
    arguments: &ComposeArgs,
    mut options: Options,
    id: &ProjectId,
    stdin: &mut dyn Read,
) -> Result<(), CliError> {
    let command = &arguments.command;
    Box::pin(definitions::check_names(session, &options, id)).await?;
    if !arguments.dry_run {
        Box::pin(ensure_may_change(session, &id.name, command)).await?;
    }
    if let Some((services, mut settings)) = settings::request_of(command) {
        settings.is_verbose = arguments.verbose;
        options.services = services;
        return match arguments.dry_run {
            true => Box::pin(dry_run::deploy(session, &options, &settings)).await,
            false => Box::pin(up::run(session, &options, &settings)).await,
        };
    }
    if arguments.dry_run && dry_run::applies_to(command) {
        return Box::pin(dry_run::run(session, &options, &id.name, command)).await;
    }
    Box::pin(run_on_project(session, &options, &id.name, command, stdin)).await
}

/// Fails if the cluster does not let a command change the project yet. A command that starts or removes containers also
/// waits while an operation may be replacing their data.
async fn ensure_may_change(session: &mut Session<'_>, project: &str, command: &ComposeCommand) -> Result<(), CliError> {
    use ComposeCommand::{Down, Kill, Move, Pause, Restart, Restore, Rm, Rollback, Start, Stop, Unpause};
    match command {
        Start(_) | Restart(_) | Rm(_) => {
            status::ensure_cluster_owns_projects(session).await?;
            request::await_idle(session, project, settings::DEFAULT_TIMEOUT).await.map(drop)
        }
        Down(_) | Kill(_) | Move(_) | Pause(_) | Restore(_) | Rollback(_) | Stop(_) | Unpause(_) => {
            Ok(status::ensure_cluster_owns_projects(session).await?)
        }
        // The commands that deploy make this check themselves.
        _ => Ok(()),
    }
}

/// Runs a command in the session's namespace, which is that of `project`.
async fn run_on_project(
    session: &mut Session<'_>,
    options: &Options,
    project: &str,
    command: &ComposeCommand,
    stdin: &mut dyn Read,
) -> Result<(), CliError> {
    match command {
        ComposeCommand::Pull(arguments) => Box::pin(pull::run(session, options, arguments)).await,
        ComposeCommand::Build(arguments) => Box::pin(build::run(session, options, arguments)).await,
        ComposeCommand::Down(arguments) => Box::pin(down::run(session, options, project, arguments)).await,
        ComposeCommand::History(arguments) => Box::pin(history::run(session, project, arguments)).await,
        ComposeCommand::Rollback(arguments) => Box::pin(rollback::run(session, project, arguments, stdin)).await,
        ComposeCommand::Operation(arguments) => Box::pin(request::show(session, project, arguments)).await,
        ComposeCommand::Stop(arguments) => Box::pin(lifecycle::stop(session, options, project, arguments)).await,
        ComposeCommand::Start(arguments) => Box::pin(lifecycle::start(session, options, project, arguments)).await,
        ComposeCommand::Restart(arguments) => Box::pin(lifecycle::restart(session, options, project, arguments)).await,
        ComposeCommand::Kill(arguments) => Box::pin(lifecycle::kill(session, options, project, arguments)).await,
        ComposeCommand::Pause(arguments) => Box::pin(lifecycle::pause(session, options, project, arguments)).await,
        ComposeCommand::Unpause(arguments) => Box::pin(lifecycle::unpause(session, options, project, arguments)).await,
        ComposeCommand::Rm(arguments) => Box::pin(remove::run(session, options, project, arguments, stdin)).await,
        ComposeCommand::Backup(arguments) => Box::pin(data::back_up(session, project, arguments)).await,
        ComposeCommand::Restore(arguments) => Box::pin(data::restore(session, project, arguments, stdin)).await,
        ComposeCommand::Move(arguments) => Box::pin(data::move_project(session, project, arguments)).await,
        ComposeCommand::Failover(arguments) => {
            Box::pin(data::fail_over(session, project, &arguments.options, stdin)).await
        }
        ComposeCommand::Exec(arguments) => exec::run(session, options, project, arguments).await,
        ComposeCommand::Run(arguments) => Box::pin(crate::run::run(session, options, project, arguments)).await,
        ComposeCommand::Cp(arguments) => copy::run(session, project, arguments).await,
        ComposeCommand::Ps(arguments) => ps::run(session, options, project, arguments).await,
        ComposeCommand::Top(arguments) => Box::pin(views::top(session, options, project, arguments)).await,
        ComposeCommand::Stats(arguments) => Box::pin(views::stats(session, options, project, arguments)).await,
        ComposeCommand::Images(arguments) => Box::pin(views::images(session, options, project, arguments)).await,
        ComposeCommand::Volumes(arguments) => Box::pin(views::volumes(session, options, project, arguments)).await,
        ComposeCommand::Logs(arguments) => logs::run(session, project, arguments).await,
        ComposeCommand::Port(arguments) => port::run(session, project, arguments).await,
        _ => Err(ApiError::new(Reason::Internal, "failed to run the command", "it has no handler").into()),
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
