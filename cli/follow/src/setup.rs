//! `quorate follow URL` and `quorate follow set`: check the settings, and store them as a source.
//!
//! Invariant: a user vouches only for settings that they have given or seen. Any editor can be the previous author.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, IsTerminal as _, Read},
    path::Path,
};

use quorate_args::{
    follow::{Follow, FollowSet, SourceSettings},
    ssh_host::SshHost,
};
use quorate_client::{error::CliError, input::read_limited, session::Session, ssh::keys};
use quorate_commands::{
    resource::compose::load_error,
    sources,
    volume::project::{confirm, release_copy},
};
use quorate_compose_project::unattended;
use quorate_objects::{
    compose::dns_label,
    kinds::{NAMESPACES, SECRETS},
    object::Object,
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
    /// Whether the source's deploy key is new, so that the server cannot know the key yet.
    pub(crate) awaits_deploy_key: bool,
}

/// Stores the source with only the given settings, and switches the session to its namespace.
pub(crate) async fn replace(
    session: &mut Session<'_>,
    arguments: &Follow,
    stdin: &mut dyn Read,
) -> Result<StoredSource, CliError> {
    let (url, flags) = (arguments.url.as_deref().unwrap_or_default(), &arguments.settings);
    let address: Address = url.parse().map_err(invalid)?;
    let mut repository = with_flags(defaults(url), flags, stdin)?;
    let name = arguments.project_name.as_deref().map_or_else(|| address.name(), dns_label);
    let namespace = session.named_namespace.get_or_insert_with(|| name.clone()).clone();

    let Some((_, previous)) = previous(session, &name).await? else {
        Box::pin(release_copy::warn_of_earlier_site(session, &name)).await?;
        return Box::pin(store(session, name, repository, flags, stdin)).await;
    };
    if previous.url != url && arguments.project_name.is_none() {
        let because = format!("source {name} already follows {}", describe(&previous));
        let hint = format!("give this one another name with -p, or replace that one with `-p {name}`");
        return Err(ApiError::new(Reason::Conflict, FAILED, because).hint(hint).into());
    }
    let alternative = format!("`quorate follow set {name} -n {namespace}` changes only the given settings");
    if previous.signers.is_some() && repository.signers.is_none() && !flags.no_signers {
        let because = format!("source {name} accepts only signed commits, and would no longer");
        let hint = format!("{alternative}; or add --signers-file, or --no-signers");
        return Err(ApiError::new(Reason::Conflict, FAILED, because).hint(hint).into());
    }
    let dropped = dropped_settings(&previous, &repository, flags).join(", ");
    if !dropped.is_empty() {
        session.warn(&[format!("source {name} loses {dropped}; {alternative}")])?;
        if !flags.yes && io::stdin().is_terminal() {
            confirm(session, "Replace all its settings?", FAILED, &mut io::stdin())?;
        }
    }
    // Credentials must not reach another server.
    if previous.url == url {
        repository.token = repository.token.or(previous.token);
        repository.ssh_key = repository.ssh_key.or(previous.ssh_key);
        repository.known_hosts = previous.known_hosts;
    }
    Box::pin(store(session, name, repository, flags, stdin)).await
}

/// Changes the given settings of a source in the session's namespace.
pub(crate) async fn change(
    session: &mut Session<'_>,
    arguments: &FollowSet,
    stdin: &mut dyn Read,
) -> Result<StoredSource, CliError> {
    let (name, flags) = (&arguments.source.name, &arguments.settings);
    let Some((secret, mut repository)) = previous(session, name).await? else {
        let error = ApiError::new(Reason::NotFound, FAILED, format!("source {name} has no settings for a repository"));
        return Err(error.hint("`quorate follow URL` sets up a repository, and `quorate compose up` images").into());
    };
    for variable in &arguments.unset_env {
        repository
            .variables
            .remove(variable)
            .ok_or_else(|| invalid(format!("the source has no variable {variable}")))?;
    }
    repository.window.take_if(|_| arguments.no_window);
    repository.signers.take_if(|_| flags.no_signers);
    let repository = with_flags(repository, flags, stdin)?;
    let vouched = unattended::vouched_settings(session, name).await?;
    if vouched != Some((secret.uid().to_owned(), secret.generation())) {
        session.warn(&[format!("any editor of the namespace may have written the settings of source {name}:")])?;
        writeln!(session.console.err, "  {}", describe(&repository))?;
        let signers = repository.signers.iter().flat_map(|signers| signers.lines()).map(|line| ("signer", line));
        let hosts = repository.known_hosts.iter().flat_map(|hosts| hosts.lines()).map(|line| ("host key", line));
        let variables = repository.variables.keys().map(|name| ("variable", name.as_str()));
        for (kind, text) in signers.chain(hosts).chain(variables) {
            writeln!(session.console.err, "  {kind} {text}")?;
        }
        if !flags.yes {
            confirm(session, "Deploy with these settings and your rights?", FAILED, stdin)?;
        }
    }
    Box::pin(store(session, name.clone(), repository, flags, stdin)).await
}

/// Completes the keys of a source, and stores it.
async fn store(
    session: &mut Session<'_>,
    name: String,
    mut repository: Repository,
    flags: &SourceSettings,
    stdin: &mut dyn Read,
) -> Result<StoredSource, CliError> {
    let address: Address = repository.url.parse().map_err(invalid)?;
    let identity = read_text(flags.identity_file.as_deref(), stdin)?;
    let awaits_deploy_key = address.transport == Transport::Ssh && repository.ssh_key.is_none();
    let mut deploy_key = None;
    if address.transport == Transport::Ssh {
        if repository.known_hosts.is_none() || flags.known_hosts_file.is_some() {
            let server = SshHost { user: None, host: address.host.clone(), port: Some(address.port) };
            let file = flags.known_hosts_file.as_deref();
            repository.known_hosts =
                Some(keys::host_keys(&server, file, "--known-hosts-file", session.console.err).await?);
        }
        let key = keys::KeyPair::obtain(repository.ssh_key.take(), &name).await?;
        repository.ssh_key = Some(key.private);
        deploy_key = flags.ssh_key_file.is_none().then_some(key.public);
    }

    create_namespace(session).await?;
    if let Some(identity) = identity {
        age_key::add(session, &identity).await?;
    }
    let origin = describe(&repository);
    let has_changed = sources::register(session, &name, &Settings::Repository(Box::new(repository)), &origin).await?;
    let namespace = session.namespace().to_owned();
    writeln!(session.console.err, "Source {name} in namespace {namespace} follows {origin}")?;
    if let Some(key) = deploy_key {
        writeln!(session.console.err, "Its deploy key, which the repository must allow to read:")?;
        // Only a new key goes to standard output. A known key is just a reminder, and the command may still fail.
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

fn defaults(url: &str) -> Repository {
    let (url, branch) = (url.to_owned(), "main".to_owned());
    Repository { url, branch, interval_seconds: 60, wait_seconds: 300, ..Repository::default() }
}

/// Returns the settings with the changes that the flags make.
fn with_flags(
    mut repository: Repository,
    flags: &SourceSettings,
    stdin: &mut dyn Read,
) -> Result<Repository, CliError> {
    if let Some(branch) = &flags.branch {
        address::check_branch(branch).map_err(invalid)?;
        branch.trim_start_matches("refs/heads/").clone_into(&mut repository.branch);
    }
    if let Some(path) = &flags.path {
        repository.path = address::normalize_path(path).map_err(invalid)?;
    }
    if let Some(window) = &flags.window {
        window.parse::<Window>().map_err(|error| invalid(format!("--window: {error}")))?;
        repository.window = Some(window.clone());
    }
    repository.interval_seconds = flags.interval.map_or(repository.interval_seconds, |time| time.as_secs());
    repository.wait_seconds = flags.wait_timeout.map_or(repository.wait_seconds, |time| time.as_secs());
    if repository.interval_seconds < MIN_INTERVAL.as_secs() || repository.wait_seconds == 0 {
        return Err(invalid(format!("--interval must be at least {MIN_INTERVAL:?}, and --wait-timeout at least 1s")));
    }
    let (foreign, because) = match repository.url.parse::<Address>().map_err(invalid)?.transport {
        Transport::Https => (
            [&flags.ssh_key_file, &flags.known_hosts_file],
            "--ssh-key-file and --known-hosts-file need an SSH address",
        ),
        Transport::Ssh => ([&flags.token_file, &flags.ca_file], "--token-file and --ca-file need an HTTPS address"),
    };
    if foreign.into_iter().any(Option::is_some) {
        return Err(invalid(because));
    }
    repository.variables.extend(variables(flags, stdin)?);
    repository.token = read_text(flags.token_file.as_deref(), stdin)?.or(repository.token);
    repository.ca = read_text(flags.ca_file.as_deref(), stdin)?.or(repository.ca);
    repository.ssh_key = read_text(flags.ssh_key_file.as_deref(), stdin)?.or(repository.ssh_key);
    repository.signers = read_signers(flags.signers_file.as_deref(), stdin)?.or(repository.signers);
    Ok(repository)
}

/// Names the settings that a source loses because the flags leave them out (pure).
fn dropped_settings(previous: &Repository, next: &Repository, flags: &SourceSettings) -> Vec<String> {
    let settings = [
        ("--branch", flags.branch.is_none() && previous.branch != next.branch),
        ("--path", flags.path.is_none() && previous.path != next.path),
        ("--interval", flags.interval.is_none() && previous.interval_seconds != next.interval_seconds),
        ("--wait-timeout", flags.wait_timeout.is_none() && previous.wait_seconds != next.wait_seconds),
        ("--window", previous.window.is_some() && next.window.is_none()),
        ("--ca-file", previous.ca.is_some() && next.ca.is_none()),
    ];
    let dropped = settings.into_iter().filter(|(_, is_dropped)| *is_dropped).map(|(flag, _)| format!("its {flag}"));
    let variables = previous.variables.keys().filter(|name| !next.variables.contains_key(*name));
    dropped.chain(variables.map(|name| format!("the variable {name}"))).collect()
}

fn variables(arguments: &SourceSettings, stdin: &mut dyn Read) -> Result<BTreeMap<String, String>, CliError> {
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

/// Reads a text file without the byte order mark and the surrounding white space that an editor may add.
fn read_text(path: Option<&Path>, stdin: &mut dyn Read) -> Result<Option<String>, CliError> {
    let Some(path) = path else { return Ok(None) };
    let name = path.display().to_string();
    let text = quorate_compose::decode_exactly(&read(path, stdin)?, &name).map_err(invalid)?;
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

/// Returns the settings that the source has so far, with their Secret.
async fn previous(session: &Session<'_>, name: &str) -> Result<Option<(Object, Repository)>, ApiError> {
    let Some(secret) = session.find(&SECRETS, &source::object_name(name)).await? else { return Ok(None) };
    // `quorate follow URL` is the way to replace settings that cannot be read.
    match Settings::read(&secret) {
        Ok(Settings::Repository(repository)) => Ok(Some((secret, *repository))),
        _ => Ok(None),
    }
}

/// Creates the session's namespace, unless it exists.
pub(crate) async fn create_namespace(session: &Session<'_>) -> Result<(), ApiError> {
    let manifest = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": session.namespace()}});
    match session.find(&NAMESPACES, session.namespace()).await {
        Ok(None) => session.create(&manifest).await.map(drop),
        // A user whose rights are limited to the namespace may not be allowed to read the Namespace object.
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
