//! The dashboard's commands, which run with the CLI's own code: inside the daemon, or in a [confined] process if they
//! interpret a user's files or create a user's key.
//!
//! Invariant: a command reads no file, and retains no memory after it ends.

use std::{
    cell::RefCell,
    io::{self, Write},
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use clap::ValueEnum as _;
use quorate_args::{
    AddUser, Address, CredentialFormat, Drain, DryRunArgs, Explain, ExplainCommand, Notify, ReceiverFormat, Rollout,
    RolloutTarget, SetReceiver, User, Verb,
};
use quorate_client::{
    administration,
    client::Client,
    error::CliError,
    in_process::{InProcessTransport, RequestHandler},
    output::{self, Console, Escaping, object_name},
    session::Session,
};
use quorate_commands::{
    apply::{self, WriteMode},
    diff,
    resource::{custom_kinds, manifests},
    volume,
};
use quorate_dashboard::{Command, CommandRunner, Manifests, SettingsAction, Target};
use quorate_host::clock::{SystemClock, SystemRandom};
use quorate_manifest::manifest::{self, ManifestObject};
use quorate_objects::kinds::Registry;
use quorate_proto::error::{ApiError, Reason};

use super::{
    confined::{self, Forwarder, Message},
    pasted_compose, project,
};
use crate::commands::{explain, notify, user};

/// Time for which each request is retried.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum time of a drain. It also stops when you close its dialog. The node then stays cordoned.
/// Manual: limits/dashboard
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10 * 60);

/// Seconds after its grace period for which a drain waits for a pod, whose node may be lost.
const DRAIN_OVERDUE_SECONDS: u32 = 30;

/// Lifetime of a join token.
const TOKEN_LIFETIME: Duration = Duration::from_secs(60 * 60);

/// The file name of the editor's text in messages.
const EDITOR: &str = "editor";

/// Executes the dashboard's commands.
pub(super) struct CliRunner;

#[async_trait(?Send)]
impl CommandRunner for CliRunner {
    async fn run(
        &self,
        command: Command,
        handler: RequestHandler,
        out: &mut dyn Write,
        err: &mut dyn Write,
    ) -> Vec<ApiError> {
        if command.needs_own_process() {
            return Box::pin(confined::run(&command, &handler, out, err)).await;
        }
        let client = Client::new(Arc::new(InProcessTransport(handler)), Arc::new(SystemRandom), REQUEST_TIMEOUT);
        run_with(command, client, out, err).await
    }
}

/// Runs a command in the process that a daemon has started for it, and reports to the daemon on `output`.
pub async fn run_confined(command: Command, client: Client, output: &mut dyn Write) -> Result<(), CliError> {
    let output = RefCell::new(output);
    let (mut out, mut err) = (Forwarder::new(&output, Message::Out), Forwarder::new(&output, Message::Err));
    let errors = run_with(command, client, &mut out, &mut err).await;
    Ok(Message::Errors(errors).send(&output)?)
}

async fn run_with(command: Command, client: Client, out: &mut dyn Write, err: &mut dyn Write) -> Vec<ApiError> {
    let mut session = Session {
        client,
        named_namespace: None,
        default_namespace: "default".to_owned(),
        clock: Arc::new(SystemClock::start()),
        console: Console { out: &mut Escaping::new(out), err: &mut Escaping::new(err) },
    };
    Box::pin(execute(&mut session, command)).await.err().map(CliError::into_errors).unwrap_or_default()
}

async fn execute(session: &mut Session<'_>, command: Command) -> Result<(), CliError> {
    match command {
        Command::Explain(target) => {
            let story = Some(ExplainCommand::Why { what: select(session, target), from: None });
            explain::run(session, Explain { story, field: None }).await
        }
        Command::Restart(target) => {
            let what = select(session, target);
            let restart = Rollout::Restart { what, selector: String::new() };
            quorate_commands::run(session, Verb::Rollout(restart), &mut io::empty()).await
        }
        Command::Undo { target, revision } => {
            let (what, trial) = (RolloutTarget { what: select(session, target) }, DryRunArgs { dry_run: false });
            let undo = Rollout::Undo { what, to_revision: Some(revision), trial };
            quorate_commands::run(session, Verb::Rollout(undo), &mut io::empty()).await
        }
        Command::Drain { node, move_volumes, force, delete_empty_dir_data } => {
            let arguments = Drain {
                names: vec![node],
                selector: None,
                pod_selector: String::new(),
                move_volumes,
                ignore_daemonsets: true,
                delete_emptydir_data: delete_empty_dir_data,
                force,
                disable_eviction: false,
                grace_period: None,
                skip_wait_for_delete_timeout: DRAIN_OVERDUE_SECONDS,
                timeout: DRAIN_TIMEOUT,
                dry_run: false,
            };
            quorate_commands::run(session, Verb::Drain(arguments), &mut io::empty()).await
        }
        Command::JoinToken {} => {
            let token = administration::create_token(&session.client, TOKEN_LIFETIME, 1).await?;
            Ok(writeln!(session.console.out, "{token}")?)
        }
        Command::BackupTarget {} => output::json(&volume::target::current(session).await?, session.console.out),
        Command::SetUpBackups { recovery } => Box::pin(volume::setup::run_with_recovery(session, &recovery)).await,
        Command::SetReceiver { format, url } => Box::pin(set_receiver(session, format, url)).await,
        Command::Settings(action) => Box::pin(run_settings(session, action)).await,
        Command::Diff(manifests) => write_manifests(session, &manifests, true).await,
        Command::Apply(manifests) => write_manifests(session, &manifests, false).await,
        Command::Project { namespace, name, action } => {
            session.named_namespace = Some(namespace);
            let hint = "it continues, and `quorate compose operation` watches it";
            within_limit(project::run_compose(session, &name, action), hint).await
        }
        Command::Volume { namespace, action } => {
            session.named_namespace = Some(namespace);
            let hint = "it continues, as `quorate volume operations` shows; repeat the action after that";
            within_limit(project::run_volume(session, action), hint).await
        }
    }
}

async fn set_receiver(session: &mut Session<'_>, name: String, url: String) -> Result<(), CliError> {
    let format = ReceiverFormat::from_str(&name, false)
        .map_err(|because| CliError::usage("failed to set the receiver", because, "reload the page"))?;
    let receiver = SetReceiver {
        name: name.clone(),
        format,
        url: Some(url),
        url_file: None,
        token_file: None,
        ca_file: None,
        site: None,
        interval: None,
    };
    notify::run(session, Notify::Set(receiver), &mut io::empty()).await?;
    notify::run(session, Notify::Test { name: Some(name) }, &mut io::empty()).await
}

async fn run_settings(session: &mut Session<'_>, action: SettingsAction) -> Result<(), CliError> {
    let stdin = &mut io::empty();
    match action {
        SettingsAction::Receivers => notify::run(session, Notify::Show, stdin).await,
        SettingsAction::TestReceiver { name } => notify::run(session, Notify::Test { name: Some(name) }, stdin).await,
        SettingsAction::RemoveReceiver { name } => notify::run(session, Notify::Remove { name }, stdin).await,
        SettingsAction::SetAddress { address } => {
            let arguments = Address { address: Some(address), pool: None };
            quorate_commands::run(session, Verb::Address(arguments), stdin).await
        }
        SettingsAction::Users => user::run(session, User::List).await,
        SettingsAction::AddUser { name, role, namespace, is_kubeconfig } => {
            let output = if is_kubeconfig { CredentialFormat::Kubeconfig } else { CredentialFormat::Context };
            let all_namespaces = namespace.is_none();
            let arguments = AddUser { name, role: Some(role), all_namespaces, group: Vec::new(), output };
            session.named_namespace = namespace;
            user::run(session, User::Add(arguments)).await
        }
        SettingsAction::RevokeUser { name } => user::run(session, User::Revoke { name }).await,
    }
}

/// Bounds the wait for an operation, because a command outlives its browser and takes one of a few slots.
async fn within_limit(command: impl Future<Output = Result<(), CliError>>, hint: &str) -> Result<(), CliError> {
    const LIMIT: Duration = Duration::from_secs(60 * 60);
    tokio::time::timeout(LIMIT, Box::pin(command)).await.unwrap_or_else(|_| {
        let error = ApiError::new(Reason::Timeout, "stopped waiting for the operation", "it has not ended within 1h");
        Err(error.hint(hint).into())
    })
}

/// Selects the target's namespace and returns its resource argument. The `KIND/NAME` form can name
/// only one object, and only one of a built-in kind.
fn select(session: &mut Session<'_>, Target { kind, namespace, name }: Target) -> Vec<String> {
    session.named_namespace = namespace;
    vec![format!("{kind}/{name}")]
}

fn read_manifests(text: &str) -> Result<Vec<ManifestObject>, CliError> {
    let objects = manifest::read(text.as_bytes(), EDITOR).map_err(|error| error.to_api_error("read"))?;
    if objects.is_empty() {
        return Err(CliError::usage(
            "failed to read the manifests",
            "the text contains no objects",
            "paste YAML or JSON",
        ));
    }
    Ok(objects)
}

/// Writes the editor's objects, or prints their diff. It does not call `apply::run`, which also
/// accepts input that refers to local files.
async fn write_manifests(session: &mut Session<'_>, given: &Manifests, only_diff: bool) -> Result<(), CliError> {
    let mode = if given.replace { WriteMode::Replace } else { WriteMode::Apply };
    if let Some(namespace) = &given.namespace {
        session.default_namespace.clone_from(namespace);
    }
    let is_compose_file = !given.replace && quorate_compose::is_compose_file(given.text.as_bytes());
    let (mut objects, creates_namespace) = if is_compose_file {
        let project = pasted_compose::read(session, given, EDITOR, only_diff).await?;
        (project.objects, project.creates_namespace)
    } else {
        (read_manifests(&given.text)?, false)
    };
    manifests::sort_by_dependency(&mut objects);
    let first_custom = objects.iter().position(|manifest| manifest.object.is_custom());
    let (mut errors, mut kinds) = (Vec::new(), Registry::default());
    for (index, manifest) in objects.iter().enumerate() {
        if Some(index) == first_custom {
            kinds = custom_kinds::load(session).await?;
        }
        for warning in &manifest.warnings {
            writeln!(session.console.err, "warning: {}: {}", manifest.locate(&warning.path), warning.message)?;
        }
        let printed = if only_diff && creates_namespace && manifest.object.namespace().is_some() {
            // A dry run would fail, because it does not create the namespace.
            diff::unified(None, &manifest.object).map(|text| diff::Outcome { text, warnings: Vec::new() })
        } else if only_diff {
            diff::difference(session, &kinds, mode, manifest).await
        } else {
            let written = apply::write(session, &kinds, mode, manifest, false).await;
            written.map(|written| diff::Outcome {
                text: format!("{} {}\n", object_name(&written.object), apply::change_label(written.change)),
                warnings: written.warnings,
            })
        };
        match printed {
            Ok(diff::Outcome { text, warnings }) => {
                apply::print_server_warnings(session, manifest, &warnings)?;
                session.console.out.write_all(text.as_bytes())?;
            }
            Err(error) => errors.push(error),
        }
    }
    CliError::if_any(errors)
}
