//! Command dispatch: runs the daemon and the commands of a node, and passes the others to the client.

use std::{io, path::PathBuf, process::ExitCode, sync::Arc};

use quorate_args::{
    Arguments, Backup, Cluster, Global, SetupStep, Verb, restore::RestoreCommand, site::SiteCommand, socket_url,
};
use quorate_client::{config, error::CliError, output::Console, transport};
use quorate_dev::daemon::DaemonFunctions;
use quorate_host::clock::SystemClock;
use quorate_leader::voters::expected_voters;
use quorate_node::daemon::maintenance::import_native_images;
use quorate_proto::error::ApiError;
use quorate_remote::{block_on, commands::provision::steps};

use crate::{
    commands::{
        autolock, confined, daemon, doctor, ingress_proxy, init, pull_image, recover, reset, restore_backup,
        run_source, serve_alone, site, up,
    },
    service::launch,
};

/// Runs the command given by the process arguments and returns its exit code.
pub fn run() -> ExitCode {
    quorate_remote::run_process(execute)
}

fn execute(arguments: Arguments, console: Console<'_>) -> Result<(), CliError> {
    match arguments.verb {
        Verb::Up(up) => launch::with_handover(|| up::up(&arguments.global, up)),
        Verb::Join(join) if !join.service => launch::with_handover(|| up::join(join)),
        Verb::Daemon(daemon) => launch::with_handover(|| daemon::run(&daemon)),
        Verb::DevInit(init) => Ok(quorate_dev::init::run(&init)?),
        Verb::IngressProxy(proxy) => ingress_proxy::run(proxy),
        Verb::PullImage => pull_image::run(),
        Verb::RunSource => run_source::run(),
        Verb::RunOperation => confined::run_operation(),
        Verb::RunDashboardCommand => confined::run_dashboard_command(),
        Verb::CopyFiles => quorate_node::serve_copy(),
        Verb::FsGroup { always, group, directory } => {
            let Err(error) = quorate_node::apply_fs_group(&directory, group, always) else { return Ok(()) };
            // The daemon puts this line into a message of its own.
            writeln!(console.err, "{error}")?;
            Err(CliError::Exit(1))
        }
        Verb::ReleaseVolumes => block_on(reset::release_volumes()),
        Verb::VolumeBlocks { volume, copy } => {
            let Err(error) = quorate_volume::mirror::blocks::serve(&volume, &copy, console.out) else { return Ok(()) };
            // The daemon puts this line into a message of its own.
            writeln!(console.err, "{error}")?;
            Err(CliError::Exit(1))
        }
        Verb::StandbyFiles { source, directory } => {
            Ok(quorate_standby::child::run(source, &directory, Arc::new(SystemClock::start()))?)
        }
        Verb::VolumeRelay { socket, .. } => Ok(quorate_volume::rsync::relay(&socket)?),
        verb => block_on(run_verb(&arguments.global, verb, console)),
    }
}

async fn run_verb(global: &Global, verb: Verb, mut console: Console<'_>) -> Result<(), CliError> {
    match verb {
        Verb::Init(arguments) if arguments.hosts.is_empty() => {
            Box::pin(init::init(global, &contexts()?, *arguments, &mut console)).await
        }
        Verb::SetupStep(step) => Box::pin(setup_step(global, step, &mut console)).await,
        Verb::Join(arguments) => Box::pin(init::join(global, &contexts()?, arguments, &mut console)).await,
        Verb::Doctor(arguments) => Box::pin(doctor::run(&arguments, &mut console)).await,
        Verb::Reset(arguments) => {
            Box::pin(reset::run(&contexts()?, &arguments, &mut io::stdin().lock(), &mut console)).await
        }
        Verb::ServeAlone(arguments) => {
            Box::pin(serve_alone::run(&arguments, &mut io::stdin().lock(), &mut console)).await
        }
        Verb::Unlock(arguments) => autolock::unlock(global, &arguments, &mut console).await,
        Verb::Autolock(command) => Box::pin(autolock::run(command, &mut console)).await,
        Verb::Backup(Backup::Restore(arguments)) => restore_backup::run(global, &arguments, &mut console),
        Verb::Site(SiteCommand::Snapshots(arguments)) => Box::pin(site::snapshots::run(&arguments, &mut console)).await,
        Verb::Site(SiteCommand::Restore(arguments)) | Verb::Restore(RestoreCommand::Site(arguments)) => {
            Box::pin(site::restore::run(global, &contexts()?, *arguments, console)).await
        }
        Verb::Dev(arguments) => {
            let daemon = DaemonFunctions { expected_voters, import_images: import_native_images };
            quorate_dev::run(arguments, &contexts()?, daemon, &mut console).await
        }
        Verb::Cluster(Cluster::Recover(arguments)) => recover::recover(&arguments, &mut console).await,
        verb => {
            quorate_remote::run_verb(global, verb, &up::local_socket(), Console { out: console.out, err: console.err })
                .await
        }
    }
}

async fn setup_step(global: &Global, step: SetupStep, console: &mut Console<'_>) -> Result<(), CliError> {
    // Root's current context may be that of another cluster.
    let own_node = || transport::client(None, &[socket_url::format(&up::local_socket())], global.request_timeout);
    match step {
        SetupStep::Check { witness, before_package, flags } => {
            Box::pin(doctor::report::print(&flags.explicit, witness, before_package, console.out)).await
        }
        SetupStep::Probe { answer_at, machines } => steps::probe(answer_at, &machines, console.out).await,
        SetupStep::Token => steps::hold_token(&own_node()?, console.out).await,
        SetupStep::Context => steps::print_context(&own_node()?, console.out).await,
    }
}

/// Returns the path of this user's contexts.
fn contexts() -> Result<PathBuf, ApiError> {
    config::path().map_err(|error| error.to_api_error("failed to read contexts"))
}
