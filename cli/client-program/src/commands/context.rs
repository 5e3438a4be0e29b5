//! `quorate context`: list, select, edit, export and import contexts, and renew expired client certificates.
//!
//! Invariant: only `export` prints credentials.

use std::{fs::File, io, path::Path};

use quorate_args::{Context, Global, socket_url};
use quorate_client::{
    administration, cert_renewal,
    client::Client,
    config::{self, Config},
    error::CliError,
    exported_context::{self, ExportedContext},
    input::read_limited,
    output::{self, Console},
    transport,
};
use quorate_host::clock::SystemClock;
use quorate_proto::{
    clock::{Clock as _, Timestamp},
    error::{ApiError, Reason},
};

use super::kubeconfig::restrict_to_owner;
use crate::login::token_file::TokenFile;

/// The summary line of renewal errors.
const RENEW_FAILED: &str = "failed to renew the context";
const EXPORT_FAILED: &str = "failed to export the context";
const IMPORT_FAILED: &str = "failed to import the context";

pub(crate) async fn run(
    global: &Global,
    path: &Path,
    socket: &Path,
    arguments: Context,
    console: &mut Console<'_>,
) -> Result<(), CliError> {
    match arguments {
        Context::List => {
            let config = Config::read(path).map_err(|error| error.to_api_error("failed to read contexts"))?;
            if has_context_in_environment() {
                writeln!(console.err, "note: commands use {} unless they name a context", exported_context::VARIABLE)?;
            }
            list(&config, console)
        }
        Context::Use { name } => {
            let chosen = Config::update(path, |config| {
                config.select(Some(&name))?;
                config.current = Some(name.clone());
                Ok::<_, ApiError>(())
            });
            chosen.map_err(|error| error.to_api_error("failed to switch context"))??;
            writeln!(console.out, "Switched to context \"{name}\".")?;
            Ok(())
        }
        Context::Set { name, current } => {
            if global.namespace.is_none() && global.endpoint.is_empty() {
                let because = "no namespace was specified";
                return Err(CliError::usage(
                    "failed to modify the context",
                    because,
                    "specify one with --namespace, or nodes with --endpoint",
                ));
            }
            let named = name.as_deref().or(global.context()).filter(|_| !current);
            let changed = Config::update(path, |config| {
                let name = config.select(named)?.0.to_owned();
                if let Some(context) = config.contexts.get_mut(&name) {
                    context.namespace = global.namespace.clone().or(context.namespace.take());
                    // A wrapper may pass --endpoint to every command.
                    if global.namespace.is_none() {
                        context.endpoints.clone_from(&global.endpoint);
                    }
                }
                Ok::<_, ApiError>(name)
            });
            let name = changed.map_err(|error| error.to_api_error("failed to modify the context"))??;
            writeln!(console.out, "Context \"{name}\" modified.")?;
            Ok(())
        }
        Context::Delete { name } => {
            let deleted = Config::update(path, |config| {
                config.select(Some(&name))?;
                config.contexts.remove(&name);
                let was_current = config.current.take_if(|current| *current == name).is_some();
                Ok::<_, ApiError>(was_current && !config.contexts.is_empty())
            });
            let must_choose = deleted.map_err(|error| error.to_api_error("failed to delete the context"))??;
            let tokens = TokenFile::of(path, &name);
            if tokens.exists() {
                tokens.lock().await?.remove()?;
            }
            writeln!(console.out, "Deleted context \"{name}\".")?;
            if must_choose {
                writeln!(console.err, "This was the current context: select another with `quorate context use NAME`")?;
            }
            Ok(())
        }
        Context::Export { name } => {
            let config = Config::read(path).map_err(|error| error.to_api_error(EXPORT_FAILED))?;
            let named = name.as_deref().or(global.context());
            if named.is_none() && has_context_in_environment() {
                writeln!(console.err, "note: this is the saved context, not that of {}", exported_context::VARIABLE)?;
            }
            let (name, context) = config.select(named)?;
            let mut context = context.clone();
            if !global.endpoint.is_empty() {
                context.endpoints.clone_from(&global.endpoint);
            }
            let line = ExportedContext { name: name.to_owned(), context }.to_line().map_err(io::Error::other)?;
            restrict_to_owner(&io::stdout())?;
            Ok(writeln!(console.out, "{line}")?)
        }
        Context::Import { file, name } => {
            let name = import(path, read_exported(&file)?, name)?;
            Ok(writeln!(console.out, "Imported and switched to context \"{name}\".")?)
        }
        Context::Renew => {
            let own = [socket_url::format(socket)];
            let endpoints = if global.endpoint.is_empty() { own.as_slice() } else { global.endpoint.as_slice() };
            let client = transport::client(None, endpoints, global.request_timeout)?;
            renew(&client, path, global.context(), SystemClock::start().wall(), console).await
        }
    }
}

fn has_context_in_environment() -> bool {
    std::env::var_os(exported_context::VARIABLE).is_some_and(|value| !value.is_empty())
}

fn read_exported(file: &Path) -> Result<ExportedContext, ApiError> {
    let (source, bytes) = if file == Path::new("-") {
        ("standard input".to_owned(), read_limited(io::stdin(), exported_context::MAX_SIZE))
    } else {
        let bytes = File::open(file).and_then(|opened| read_limited(opened, exported_context::MAX_SIZE));
        // The exported line itself is a likely argument, and must not reach a log.
        (file.display().to_string().chars().take(60).collect(), bytes)
    };
    let bytes = bytes.map_err(|error| {
        ApiError::new(Reason::Invalid, IMPORT_FAILED, format!("{source}: {error}"))
            .hint("name a file, or pipe the output of `quorate context export` into this command")
    })?;
    ExportedContext::parse(&bytes).map_err(|error| error.to_api_error(IMPORT_FAILED, &source))
}

/// Saves a context, makes it current, and returns its name.
///
/// Other credentials are never replaced, because they may be the only copy of an administrator's key.
/// Without `name`, the context gets an unused one instead.
fn import(path: &Path, exported: ExportedContext, name: Option<String>) -> Result<String, ApiError> {
    let saved = Config::update(path, |config| {
        let has_same_credentials = |stored: &config::Context| stored.identity == exported.context.identity;
        let imported_before = config.contexts.iter().find(|(_, stored)| has_same_credentials(stored));
        let name = name.or(imported_before.map(|(name, _)| name.clone()));
        let name = name.unwrap_or_else(|| config.unused_name(&exported.name));
        if config.contexts.get(&name).is_some_and(|stored| !has_same_credentials(stored)) {
            let because = format!("context `{name}` exists, and has other credentials");
            return Err(ApiError::new(Reason::AlreadyExists, IMPORT_FAILED, because)
                .hint(format!("choose another --name, or run `quorate context delete {name}` first")));
        }
        config.add_current(Some(&name), exported.context, IMPORT_FAILED)
    });
    saved.map_err(|error| error.to_api_error(IMPORT_FAILED))?
}

/// Issues new credentials for every context of the node's cluster, or for the named one. If none
/// matches, creates a context and makes it current.
pub async fn renew(
    client: &Client,
    path: &Path,
    named: Option<&str>,
    wall: Timestamp,
    console: &mut Console<'_>,
) -> Result<(), CliError> {
    let user = cert_renewal::issue_new(client, wall).await?;
    let endpoints = administration::fetch_endpoints(client).await?;
    let (cluster, identity) = (user.cluster.to_string(), user.to_pem().to_string());
    let renewed = Config::update(path, |config| {
        let mut renewed = Vec::new();
        for (name, context) in &mut config.contexts {
            // A login must not silently become root's certificate.
            if context.cluster == cluster && !context.uses_single_sign_on() && named.is_none_or(|named| named == name) {
                context.identity.clone_from(&identity);
                context.merge_endpoints("", &endpoints);
                renewed.push(name.clone());
            }
        }
        if renewed.is_empty() {
            let context = config::Context { endpoints, cluster, identity, namespace: None };
            renewed.push(config.add_current(named, context, RENEW_FAILED)?);
        }
        Ok::<_, ApiError>(renewed)
    });
    for name in renewed.map_err(|error| error.to_api_error(RENEW_FAILED))?? {
        writeln!(console.out, "context/{name} renewed")?;
    }
    Ok(())
}

fn list(config: &Config, console: &mut Console<'_>) -> Result<(), CliError> {
    if config.contexts.is_empty() {
        writeln!(
            console.err,
            "No contexts found. Run `quorate context import` to use an existing cluster, `quorate init` to create \
             one, or `quorate dev up` for a local test cluster."
        )?;
        return Ok(());
    }
    let mut rows = Vec::new();
    for (name, context) in &config.contexts {
        let current = if config.current.as_ref() == Some(name) { "*" } else { "" };
        let namespace = context.namespace.clone().unwrap_or_default();
        rows.push(vec![
            current.to_owned(),
            name.clone(),
            context.cluster.clone(),
            namespace,
            context.endpoints.join(","),
        ]);
    }
    output::table(&["CURRENT", "NAME", "CLUSTER", "NAMESPACE", "ENDPOINTS"], rows, console.out)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;
    use quorate_args::{Arguments, Verb};
    use quorate_client::output::Escaping;
    use quorate_client::testing::fake_signer::{FakeSigner, day};
    use quorate_mesh::UserIdentity;

    use super::*;

    async fn run_command(path: &Path, line: &str) -> String {
        let (mut out, mut err) = (Vec::new(), Vec::new());
        let Arguments { global, verb } = Arguments::try_parse_from(line.split(' ')).unwrap();
        let Verb::Context(arguments) = verb else { panic!("unexpected verb") };
        let result = run(
            &global,
            path,
            Path::new(socket_url::DAEMON_SOCKET),
            arguments,
            &mut Console { out: &mut Escaping::new(&mut out), err: &mut Escaping::new(&mut err) },
        )
        .await;
        let message = result.err().map(|failure| format!("{failure}\n")).unwrap_or_default();
        String::from_utf8([out, err, message.into_bytes()].concat()).unwrap()
    }

    #[tokio::test]
    async fn lists_switches_modifies_and_deletes_contexts() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("config.toml");
        let mut printed = run_command(&path, "quorate context list").await;
        let context = |port| quorate_client::config::Context {
            endpoints: vec![format!("10.99.0.1:{port}")],
            cluster: "0123456789abcdef0123456789abcdef".to_owned(),
            identity: "SECRET".to_owned(),
            namespace: None,
        };
        let contexts = [("dev".to_owned(), context(7443)), ("shop".to_owned(), context(7444))].into();
        Config { current: Some("dev".to_owned()), contexts }.write(&path).unwrap();
        let as_with_kubectl = "quorate config set-context --current --namespace=stage";
        for line in [
            "quorate context list",
            "quorate context use shop",
            as_with_kubectl,
            "quorate context set dev",
            "quorate config get-contexts",
            "quorate context use prod",
            "quorate context delete prod",
            "quorate context delete shop",
            "quorate config delete-context dev",
            "quorate context list",
        ] {
            printed.push_str(&run_command(&path, line).await);
        }
        insta::assert_snapshot!(printed);
    }

    #[test]
    fn import_can_be_repeated_and_replaces_no_other_credentials() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("config.toml");
        let exported = |identity: &str| {
            let context = config::Context {
                endpoints: vec!["n1:7443".to_owned()],
                cluster: "0123456789abcdef0123456789abcdef".to_owned(),
                identity: identity.to_owned(),
                namespace: None,
            };
            ExportedContext { name: "default".to_owned(), context }
        };
        let names = ["admin", "admin", "viewer", "viewer"].map(|user| import(&path, exported(user), None).unwrap());
        assert_eq!(names, ["default", "default", "default-2", "default-2"]);
        let refusal = import(&path, exported("viewer"), Some("default".to_owned())).unwrap_err();
        assert_eq!(refusal.reason, Reason::AlreadyExists);
        let config = Config::read(&path).unwrap();
        assert_eq!(
            (config.current.as_deref(), config.contexts["default"].identity.as_str()),
            (Some("default-2"), "admin")
        );
    }

    #[tokio::test]
    async fn renew_replaces_expired_certificate_through_local_node() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("config.toml");
        let signer = FakeSigner::new(true);
        let old = signer.context();
        let other = config::Context { cluster: "another".to_owned(), ..old.clone() };
        let contexts = [("default".to_owned(), other.clone()), ("dev".to_owned(), old.clone())].into();
        Config { current: Some("dev".to_owned()), contexts }.write(&path).unwrap();
        let renewed = async |named: Option<&str>| {
            let (mut out, mut err) = (Vec::new(), Vec::<u8>::new());
            let mut console = Console { out: &mut Escaping::new(&mut out), err: &mut Escaping::new(&mut err) };
            let done = renew(&signer.client(), &path, named, day(500), &mut console).await;
            done.map_or_else(|failure| failure.to_string(), |()| String::from_utf8(out).unwrap())
        };

        assert_eq!(renewed(None).await, "context/dev renewed\n");
        let mut config = Config::read(&path).unwrap();
        let dev = config.contexts.remove("dev").unwrap();
        assert_eq!(dev.endpoints, ["n2:7443", "n1:7443"], "current endpoints come first");
        let (identity, endpoints) = (old.identity.clone(), old.endpoints.clone());
        assert_eq!(config::Context { identity, endpoints, ..dev.clone() }, old, "other fields are unchanged");
        assert!(UserIdentity::from_pem(&dev.identity).unwrap().credentials.not_after > day(500));
        assert_eq!(config.contexts["default"], other, "it belongs to another cluster");

        // If no context matches the cluster, one is created under an unused name and becomes
        // current.
        config.write(&path).unwrap();
        assert!(renewed(Some("default")).await.contains("context `default` belongs to cluster another"));
        assert_eq!(renewed(None).await, "context/default-2 renewed\n");
        assert_eq!(Config::read(&path).unwrap().current.as_deref(), Some("default-2"));
        assert_eq!(renewed(Some("shop")).await, "context/shop renewed\n");
        assert_eq!(Config::read(&path).unwrap().contexts["shop"].endpoints, ["n2:7443"]);
    }
}
