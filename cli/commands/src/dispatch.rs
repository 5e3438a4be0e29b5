//! Routing of the verbs that this crate implements.

use std::io::Read;

use futures_util::future::LocalBoxFuture;
use quorate_args::{
    Backup, Cluster, Get, Output, Selectors, Verb, restore::RestoreCommand, site::SiteCommand, volume::VolumeCommand,
};
use quorate_client::{error::CliError, session::Session, terminal::InputSource};

use crate::{
    address,
    apply::{self, WriteMode},
    attach, ca, copy, cordon, create, delete, describe, diff, drain, edit, events, exec, get, image, kv, label, leave,
    logs, node, patch, port_forward, problems, rollout, scale, set, status, taint, token, top, volume, wait,
};

/// Runs a verb of this crate. Boxed, so that the commands are compiled here and not by the caller.
///
/// # Errors
/// Returns the command's error, or a usage error for any other verb.
pub fn run<'a>(
    session: &'a mut Session<'_>,
    verb: Verb,
    stdin: &'a mut dyn Read,
) -> LocalBoxFuture<'a, Result<(), CliError>> {
    Box::pin(route(session, verb, stdin))
}

async fn route(session: &mut Session<'_>, verb: Verb, stdin: &mut dyn Read) -> Result<(), CliError> {
    match verb {
        Verb::Apply(arguments) => apply::run(session, WriteMode::Apply, arguments, stdin).await,
        Verb::Create(arguments) => create::run(session, arguments, stdin).await,
        Verb::Replace(arguments) => apply::run(session, WriteMode::Replace, arguments, stdin).await,
        Verb::Diff(files) => diff::run(session, files, stdin).await,
        Verb::Get(arguments) => get::run(session, arguments).await,
        Verb::Describe(arguments) => describe::run(session, arguments).await,
        Verb::Delete(arguments) => delete::run(session, arguments, stdin).await,
        Verb::Wait(arguments) => wait::run(session, arguments).await,
        Verb::Scale(arguments) => scale::run(session, arguments).await,
        Verb::Edit(arguments) => edit::run(session, arguments, &edit::Editor::from_env()).await,
        Verb::Patch(arguments) => patch::run(session, arguments).await,
        Verb::Set(verb) => set::run(session, verb).await,
        Verb::Rollout(verb) => rollout::run(session, verb).await,
        Verb::Logs(arguments) => logs::run(session, arguments).await,
        Verb::Exec(arguments) => exec::run(session, arguments, InputSource::stdin()?).await,
        Verb::Attach(arguments) => attach::run(session, arguments, InputSource::stdin()?).await,
        Verb::Cp(arguments) => copy::run(session, arguments).await,
        Verb::PortForward(arguments) => port_forward::run(session, arguments).await,
        Verb::Top(arguments) => top::run(session, arguments).await,
        Verb::Cordon(nodes) => cordon::cordon(session, nodes).await,
        Verb::Uncordon(nodes) => cordon::uncordon(session, nodes).await,
        Verb::Drain(arguments) => Box::pin(drain::run(session, arguments, stdin)).await,
        Verb::Label(arguments) => label::run(session, label::MetadataMap::Labels, arguments).await,
        Verb::Annotate(arguments) => label::run(session, label::MetadataMap::Annotations, arguments).await,
        Verb::Taint(arguments) => taint::run(session, arguments).await,
        Verb::Events(arguments) => events::run(session, arguments).await,
        Verb::Nodes(arguments) => get::run(session, nodes(arguments.output, arguments.watch)).await,
        Verb::Status { output, .. } | Verb::Cluster(Cluster::Status { output }) => status::run(session, output).await,
        Verb::Problems(arguments) => problems::run(session, arguments).await,
        Verb::Leave(arguments) => Box::pin(leave::run(session, arguments)).await,
        Verb::Node(command) => node::run(session, command).await,
        Verb::Ca(command) => ca::run(session, command, None).await,
        Verb::Address(arguments) => address::run(session, &arguments).await,
        Verb::Token(arguments) => token::run(session, arguments).await,
        Verb::Volume(command) => Box::pin(volume::run(session, command, stdin)).await,
        Verb::Backup(Backup::Setup(arguments)) => Box::pin(volume::setup::run(session, &arguments, stdin)).await,
        Verb::Backup(Backup::Now(arguments)) => Box::pin(volume::site_backup::now(session, arguments)).await,
        Verb::Backup(Backup::List(arguments)) => Box::pin(volume::list::backups(session, &arguments)).await,
        Verb::Backup(Backup::Verify(arguments)) => {
            Box::pin(volume::run(session, VolumeCommand::Verify(arguments), stdin)).await
        }
        Verb::Backup(Backup::Target(arguments)) => {
            Box::pin(volume::run(session, VolumeCommand::Target(arguments), stdin)).await
        }
        Verb::Backup(Backup::Delete(arguments)) => {
            Box::pin(volume::delete_backup::run(session, &arguments, stdin)).await
        }
        Verb::Restore(RestoreCommand::Claim(arguments)) => {
            Box::pin(volume::restore::run(session, arguments, stdin)).await
        }
        Verb::Restore(RestoreCommand::Namespace(arguments)) => {
            Box::pin(volume::namespace_restore::run(session, &arguments, stdin)).await
        }
        Verb::Site(SiteCommand::Backup(arguments)) => Box::pin(volume::site_backup::run(session, &arguments)).await,
        Verb::Image(verb) => image::run(session, verb, stdin).await,
        Verb::Kv(verb) => kv::run(session, verb, stdin).await,
        Verb::Up(_)
        | Verb::Init(_)
        | Verb::Daemon(_)
        | Verb::Doctor(_)
        | Verb::Reset(_)
        | Verb::ServeAlone(_)
        | Verb::Unlock(_)
        | Verb::Autolock(_)
        | Verb::Version { .. }
        | Verb::Compose(_)
        | Verb::Explain(_)
        | Verb::Rebalance(_)
        | Verb::Upgrade(_)
        | Verb::User(_)
        | Verb::Backup(_)
        | Verb::Restore(RestoreCommand::Site(_))
        | Verb::Notify(_)
        | Verb::Follow(_)
        | Verb::RunSource
        | Verb::RunOperation
        | Verb::RunDashboardCommand
        | Verb::SetupStep(_)
        | Verb::Relay { .. }
        | Verb::Completion { .. }
        | Verb::Man { .. }
        | Verb::Join(_)
        | Verb::DevInit(_)
        | Verb::IngressProxy(_)
        | Verb::PullImage
        | Verb::CopyFiles
        | Verb::FsGroup { .. }
        | Verb::ReleaseVolumes
        | Verb::VolumeBlocks { .. }
        | Verb::StandbyFiles { .. }
        | Verb::VolumeRelay { .. }
        | Verb::Check(_)
        | Verb::Kinds
        | Verb::Context(_)
        | Verb::Kubeconfig { .. }
        | Verb::Login(_)
        | Verb::Logout
        | Verb::Credential
        | Verb::Dashboard(_)
        | Verb::Dev(_)
        | Verb::Site(_)
        | Verb::Cluster(_) => {
            let because = "this command does not use a cluster client";
            Err(CliError::usage("failed to run the command", because, "run it as a separate process"))
        }
    }
}

/// Builds the `quorate get nodes` arguments for which `quorate nodes` is shorthand. Its default
/// output is `-o wide`.
fn nodes(output: Output, watch: bool) -> Get {
    let selectors = Selectors { all_namespaces: false, selector: String::new(), field_selector: String::new() };
    Get {
        what: vec!["nodes".to_owned()],
        selectors,
        output,
        no_headers: false,
        sort_by: None,
        show_labels: false,
        label_columns: Vec::new(),
        ignore_not_found: false,
        watch,
        stale: false,
    }
}
