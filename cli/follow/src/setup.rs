//! `quorate follow URL`: check the settings, and store them as a source.

use std::{collections::BTreeMap, fs::File, io::Read, path::Path};

use quorate_args::{follow::Follow, ssh_host::SshHost};
use quorate_client::{error::CliError, input::read_limited, session::Session, ssh::keys};
use quorate_commands::{resource::compose::load_error, sources};
use quorate_objects::{
    compose::dns_label,
    kinds::{NAMESPACES, SECRETS},
    source::{self, Repository, Settings},
};
use quorate_policy::source_schedule::{MIN_INTERVAL, Window};
use quorate_proto::error::{ApiError, Reason};
use serde_json::json;

use crate::{
    address::{self, Address, Transport},
    age_key,
};

const FAILED: &str = "failed to follow the repository";

/// Maximum size of a file that a flag names, in bytes. It fits a bundle of CA certificates.
const MAX_FILE_BYTES: usize = 256 << 10;

/// A source that has been stored.
pub(crate) struct StoredSource {
    pub(crate) name: String,
    pub(crate) has_changed: bool,
    /// Whether its deploy key is new, so that the server cannot know it yet.
    pub(crate) awaits_deploy_key: bool,
}

/// Stores the source, and switches the session to its namespace.
pub(crate) async fn run(
    session: &mut Session<'_>,
    arguments: &Follow,
    stdin: &mut dyn Read,
) -> Result<StoredSource, CliError> {
    let url = arguments.url.as_deref().unwrap_or_default();
    let address: Address = url.parse().map_err(invalid)?;
    let mut repository = settings(arguments, url, address.transport, stdin)?;
    let identity = read_text(arguments.identity_file.as_deref(), stdin)?;
    let name = arguments.project_name.as_deref().map_or_else(|| address.name(), dns_label);
    let namespace = session.named_namespace.get_or_insert_with(|| name.clone()).clone();

    let previous = previous(session, &name).await?;
    if let Some(other) = previous.as_ref().filter(|previous| previous.url != url && arguments.project_name.is_none()) {
        let because = format!("source {name} already follows {}", describe(other));
        let hint = format!("give this one another name with -p, or replace that one with `-p {name}`");
        return Err(ApiError::new(Reason::Conflict, FAILED, because).hint(hint).into());
    }
    // Credentials must not reach another server.
    let previous = previous.filter(|previous| previous.url == url).unwrap_or_default();
    let awaits_deploy_key =
        address.transport == Transport::Ssh && repository.ssh_key.is_none() && previous.ssh_key.is_none();
    let mut deploy_key = None;
    match address.transport {
        Transport::Https => repository.token = repository.token.or(previous.token),
        Transport::Ssh => {
            let known_hosts = previous.known_hosts.filter(|_| arguments.known_hosts_file.is_none());
            repository.known_hosts = Some(match known_hosts {
                Some(known) => known,
                None => {
                    let server = SshHost { user: None, host: address.host.clone(), port: Some(address.port) };
                    keys::host_keys(
                        &server,
                        arguments.known_hosts_file.as_deref(),
                        "--known-hosts-file",
                        session.console.err,
                    )
                    .await?
                }
            });
            let key = keys::KeyPair::obtain(repository.ssh_key.take().or(previous.ssh_key), &name).await?;
            repository.ssh_key = Some(key.private);
            deploy_key = Some(key.public).filter(|_| arguments.ssh_key_file.is_none());
        }
    }

    create_namespace(session).await?;
    if let Some(identity) = identity {
        age_key::add(session, &identity).await?;
    }
    let origin = describe(&repository);
    let has_changed = sources::register(session, &name, &Settings::Repository(Box::new(repository)), &origin).await?;
    writeln!(session.console.err, "Source {name} in namespace {namespace} follows {origin}")?;
    if let Some(key) = deploy_key {
        writeln!(session.console.err, "Its deploy key, which the repository must allow to read:")?;
        // A known key is a reminder, and the command may still fail.
        writeln!(if awaits_deploy_key { &mut session.console.out } else { &mut session.console.err }, "{key}")?;
    }
    if awaits_deploy_key {
        writeln!(
            session.console.err,
            "Add the key there. The next poll deploys, or `quorate follow run {name}` does."
        )?;
    }
    Ok(StoredSource { name, has_changed, awaits_deploy_key })
}

/// Returns the settings that the arguments name.
fn settings(arguments: &Follow, url: &str, transport: Transport, stdin: &mut dyn Read) -> Result<Repository, CliError> {
    address::check_branch(&arguments.branch).map_err(invalid)?;
    if let Some(window) = &arguments.window {
        window.parse::<Window>().map_err(|error| invalid(format!("--window: {error}")))?;
    }
    if arguments.interval < MIN_INTERVAL || arguments.wait_timeout.as_secs() == 0 {
        return Err(invalid(format!("--interval must be at least {MIN_INTERVAL:?}, and --wait-timeout at least 1s")));
    }
    let (foreign, because) = match transport {
        Transport::Https => (
            [&arguments.ssh_key_file, &arguments.known_hosts_file],
            "--ssh-key-file and --known-hosts-file need an SSH address",
        ),
        Transport::Ssh => {
            ([&arguments.token_file, &arguments.ca_file], "--token-file and --ca-file need an HTTPS address")
        }
    };
    if foreign.into_iter().any(Option::is_some) {
        return Err(invalid(because));
    }
    Ok(Repository {
        url: url.to_owned(),
        branch: arguments.branch.trim_start_matches("refs/heads/").to_owned(),
        path: address::normalize_path(&arguments.path).map_err(invalid)?,
        interval_seconds: arguments.interval.as_secs(),
        wait_seconds: arguments.wait_timeout.as_secs(),
        window: arguments.window.clone(),
        variables: variables(arguments, stdin)?,
        token: read_text(arguments.token_file.as_deref(), stdin)?,
        ca: read_text(arguments.ca_file.as_deref(), stdin)?,
        ssh_key: read_text(arguments.ssh_key_file.as_deref(), stdin)?,
        known_hosts: None,
        signers: read_signers(arguments.signers_file.as_deref(), stdin)?,
    })
}

fn variables(arguments: &Follow, stdin: &mut dyn Read) -> Result<BTreeMap<String, String>, CliError> {
    let mut variables = BTreeMap::new();
    if let Some(path) = &arguments.env_file {
        let parsed = quorate_compose::parse_env_file(&read(path, stdin)?, &path.display().to_string());
        variables = parsed.map_err(|error| ApiError { what: FAILED.to_owned(), ..load_error(error) })?;
    }
    for assignment in &arguments.env {
        let parsed = assignment.split_once('=').filter(|(name, _)| !name.is_empty());
        let (name, value) = parsed.ok_or_else(|| invalid("--env must have the form NAME=VALUE"))?;
        variables.insert(name.to_owned(), value.to_owned());
    }
    Ok(variables)
}

fn read_signers(path: Option<&Path>, stdin: &mut dyn Read) -> Result<Option<String>, CliError> {
    let signers = read_text(path, stdin)?;
    if signers.as_ref().is_some_and(|signers| signers.contains("PRIVATE KEY")) {
        return Err(invalid("--signers-file has a private key, and needs the public one"));
    }
    Ok(signers)
}

/// Reads a file without the marks that an editor adds.
fn read_text(path: Option<&Path>, stdin: &mut dyn Read) -> Result<Option<String>, CliError> {
    let Some(path) = path else { return Ok(None) };
    let name = path.display().to_string();
    let text = quorate_compose::decode_text(&read(path, stdin)?, &name).map_err(invalid)?;
    if text.trim().is_empty() {
        return Err(invalid(format!("{name} is empty")));
    }
    Ok(Some(text.trim().to_owned()))
}

fn read(path: &Path, stdin: &mut dyn Read) -> Result<Vec<u8>, CliError> {
    let read = match path == Path::new("-") {
        true => read_limited(stdin, MAX_FILE_BYTES),
        false => File::open(path).and_then(|file| read_limited(file, MAX_FILE_BYTES)),
    };
    // The path is not quoted, because a user may have passed the secret itself.
    match read {
        Ok(bytes) if bytes.len() <= MAX_FILE_BYTES => Ok(bytes),
        Ok(_) => Err(invalid(format!("the file of a flag exceeds the limit of {} KiB", MAX_FILE_BYTES >> 10))),
        Err(error) => Err(invalid(format!("the file of a flag cannot be read: {error}"))),
    }
}

fn invalid(because: impl std::fmt::Display) -> CliError {
    CliError::usage(FAILED, because.to_string(), "see `quorate follow --help`")
}

/// Returns the settings that the source has so far.
async fn previous(session: &Session<'_>, name: &str) -> Result<Option<Repository>, ApiError> {
    let secret = session.find(&SECRETS, &source::object_name(name)).await?;
    // The command is the way to replace settings that cannot be read.
    match secret.as_ref().map(Settings::read) {
        Some(Ok(Settings::Repository(repository))) => Ok(Some(*repository)),
        _ => Ok(None),
    }
}

/// Creates the session's namespace, unless it exists.
pub(crate) async fn create_namespace(session: &Session<'_>) -> Result<(), ApiError> {
    let manifest = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": session.namespace()}});
    match session.find(&NAMESPACES, session.namespace()).await {
        Ok(None) => session.create(&manifest).await.map(drop),
        // A user whose rights are limited to the namespace may not be allowed to read it.
        Err(error) if error.reason != Reason::Forbidden => Err(error),
        _ => Ok(()),
    }
}

/// Describes the settings for every viewer. A user name in the address may be a token, so it is left out.
fn describe(Repository { url, branch, path, window, signers, .. }: &Repository) -> String {
    let shown = url.parse::<Address>().map(|address| address.url).unwrap_or_default();
    let mut parts = vec![shown, format!("branch {branch}")];
    parts.extend((!path.is_empty()).then(|| format!("path {path}")));
    parts.extend(window.as_ref().map(|window| format!("window {window}")));
    parts.extend(signers.as_ref().map(|_| "signed commits".to_owned()));
    parts.join(", ")
}
