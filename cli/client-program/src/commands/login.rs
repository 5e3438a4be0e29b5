//! `quorate login` and `quorate logout`: single sign-on with the cluster's identity provider. Also
//! the credential plugin through which `kubectl` uses a login.
//!
//! Invariant: a login never replaces a context that has a certificate, and is saved only after the
//! cluster has accepted its token.

use std::{path::Path, sync::Arc};

use quorate_args::{Global, login::LoginArgs, socket_url};
use quorate_client::{
    config::{Config, Context},
    error::CliError,
    output::Console,
    transport::bearer::{self, AuthenticatedUser},
};
use quorate_mesh::ClusterTrust;
use quorate_objects::identity::AUTHENTICATED;
use quorate_proto::{
    clock::Timestamp,
    error::{ApiError, Reason},
};
use serde_json::json;

use super::kubeconfig::{self, EXEC_API_VERSION, HttpsAccess};
use crate::login::{
    self, Login, RefreshTokenError,
    flows::{self, LOGIN_FAILED},
    token_file::{SavedLogin, TokenFile},
};

const LOGOUT_FAILED: &str = "failed to log out";

/// Maximum number of addresses in the command that an administrator hands out.
const MAX_PRINTED_NODES: usize = 3;

/// The cluster to log in to.
#[derive(Debug, PartialEq, Eq)]
struct Target {
    nodes: Vec<String>,
    trust: ClusterTrust,
}

/// Logs in and saves the context, or prints the command for others.
pub(crate) async fn run(
    global: &Global,
    path: &Path,
    socket: &Path,
    arguments: LoginArgs,
    console: &mut Console<'_>,
) -> Result<(), CliError> {
    let use_browser = arguments.browser;
    if arguments.print_command {
        return Box::pin(print_command(global, path, socket, use_browser, console)).await;
    }
    let config = Config::read(path).map_err(|error| error.to_api_error(LOGIN_FAILED))?;
    let Target { nodes, trust } = target(global, &config, arguments)?;
    let description = bearer::describe_login(&nodes, &trust).await?;
    let cluster = login::cluster_authorities(&description.settings)?.cluster.to_string();
    // Report a conflict before the user has confirmed anything.
    context_to_replace(&config, global.context(), &cluster)?;

    let tokens = Box::pin(flows::obtain_tokens(&description, use_browser, console)).await?;
    let settings = description.settings;
    let saved = SavedLogin::new(cluster.clone(), &settings, tokens, login::now());
    let user = bearer::who_am_i(&nodes, &trust, &saved.id_token)
        .await
        .map_err(|error| ApiError { what: LOGIN_FAILED.to_owned(), ..error })?;
    let context =
        Context { endpoints: nodes, cluster, identity: settings.cluster_ca, namespace: global.namespace.clone() };
    let name = Config::update(path, |config| save_context(config, global.context(), context));
    let name = name.map_err(|error| error.to_api_error(LOGIN_FAILED))??;
    TokenFile::of(path, &name).lock().await?.write(&saved)?;
    print_user(&user, &name, console)
}

/// Selects the cluster from the arguments. What they leave open comes from the selected context.
fn target(global: &Global, config: &Config, arguments: LoginArgs) -> Result<Target, CliError> {
    let mut nodes = arguments.nodes;
    nodes.extend(global.endpoint.iter().cloned());
    let context = config.select(global.context()).ok().map(|(_, context)| context);
    if nodes.is_empty() {
        nodes = context.map(|context| context.endpoints.clone()).unwrap_or_default();
    }
    nodes.retain(|node| !node.starts_with(socket_url::SCHEME));
    let trust = match arguments.ca_pin {
        Some(pin) => Some(ClusterTrust::Pin(pin)),
        None => context.map(login::cluster_trust).transpose()?,
    };
    match trust.filter(|_| !nodes.is_empty()) {
        Some(trust) => Ok(Target { nodes, trust }),
        None => Err(CliError::usage(
            LOGIN_FAILED,
            "the first login needs a node's address and --ca-pin, which identifies the cluster",
            "ask an administrator for the output of `quorate login --print-command`",
        )),
    }
}

/// Returns the name under which a login to `cluster` is saved, or `None` if it needs a new one.
fn context_to_replace(config: &Config, named: Option<&str>, cluster: &str) -> Result<Option<String>, ApiError> {
    let is_replaceable = |context: &Context| context.uses_single_sign_on() && context.cluster == cluster;
    let Some(name) = named else {
        let candidates = config.contexts.iter().filter(|(_, context)| is_replaceable(context));
        let current_first = candidates.min_by_key(|(name, _)| config.current.as_ref() != Some(*name));
        return Ok(current_first.map(|(name, _)| name.clone()));
    };
    if config.contexts.get(name).is_some_and(|context| !is_replaceable(context)) {
        let because = format!("context `{name}` has a certificate, or belongs to another cluster");
        return Err(
            ApiError::new(Reason::Conflict, LOGIN_FAILED, because).hint("choose another name with --context NAME")
        );
    }
    Ok(Some(name.to_owned()))
}

/// Saves a context and makes it current. It keeps the nodes and the namespace of the one that it
/// replaces. Returns its name.
fn save_context(config: &mut Config, named: Option<&str>, mut context: Context) -> Result<String, ApiError> {
    let name = context_to_replace(config, named, &context.cluster)?;
    if let Some(previous) = name.as_ref().and_then(|name| config.contexts.get(name)) {
        let known: Vec<_> =
            previous.endpoints.iter().filter(|node| !context.endpoints.contains(node)).cloned().collect();
        context.endpoints.extend(known);
        context.namespace = context.namespace.or_else(|| previous.namespace.clone());
    }
    config.add_current(name.as_deref(), context, LOGIN_FAILED)
}

fn print_user(user: &AuthenticatedUser, context: &str, console: &mut Console<'_>) -> Result<(), CliError> {
    let groups = user.groups.iter().filter(|group| *group != AUTHENTICATED);
    let groups: Vec<_> = groups.map(String::as_str).collect();
    writeln!(console.out, "Logged in as {}", user.name)?;
    writeln!(console.out, "Groups: {}", if groups.is_empty() { "<none>".to_owned() } else { groups.join(", ") })?;
    writeln!(console.out, "Switched to context \"{context}\".")?;
    Ok(())
}

async fn print_command(
    global: &Global,
    path: &Path,
    socket: &Path,
    use_browser: bool,
    console: &mut Console<'_>,
) -> Result<(), CliError> {
    let what = "failed to print the login command";
    let HttpsAccess { context, nodes, .. } = kubeconfig::https_access(global, path, socket, what).await?;
    // Asking as a newcomer would proves that the command works, and yields the current CA.
    let description = bearer::describe_login(&nodes, &login::cluster_trust(&context)?).await;
    let settings = description.map_err(|error| ApiError { what: what.to_owned(), ..error })?.settings;
    let pin = login::cluster_authorities(&settings)?.fingerprint;
    // A shell would read the brackets of an IPv6 address as a pattern.
    let quote = |node: &String| if node.contains('[') { format!("'{node}'") } else { node.clone() };
    let nodes: Vec<_> = nodes.iter().take(MAX_PRINTED_NODES).map(quote).collect();
    let flag = if use_browser { " --browser" } else { "" };
    Ok(writeln!(console.out, "quorate login {} --ca-pin {pin}{flag}", nodes.join(" "))?)
}

/// Deletes the selected context's tokens, and revokes its refresh token. The context remains, so
/// that the next login needs no arguments.
pub(crate) async fn logout(global: &Global, path: &Path, console: &mut Console<'_>) -> Result<(), CliError> {
    let (name, login) = selected_login(global, path, LOGOUT_FAILED)?;
    let locked = login.file.lock().await?;
    let saved = login.file.read();
    locked.remove()?;
    drop(locked);
    writeln!(console.out, "Logged out of context \"{name}\".")?;
    let revoked = match saved {
        Ok(Some(saved)) => Box::pin(login.revoke(&saved)).await,
        Ok(None) => Ok(()),
        Err(error) => Err(RefreshTokenError::Cluster(error)),
    };
    match revoked {
        Ok(()) | Err(RefreshTokenError::Missing) => Ok(()),
        Err(error) => Ok(writeln!(console.err, "warning: the refresh token was deleted, but not revoked: {error}")?),
    }
}

/// Prints the selected context's ID token as an `ExecCredential`.
pub(crate) async fn print_credential(global: &Global, path: &Path, console: &mut Console<'_>) -> Result<(), CliError> {
    let (_, login) = selected_login(global, path, "failed to print a credential")?;
    let saved = login.current().await?;
    let mut status = json!({"token": saved.id_token});
    // `kubectl` runs the plugin again at this time.
    if let Ok(renew_at) = Timestamp::from_second(saved.renew_at) {
        status["expirationTimestamp"] = json!(renew_at.to_string());
    }
    Ok(writeln!(
        console.out,
        "{}",
        json!({"apiVersion": EXEC_API_VERSION, "kind": "ExecCredential", "status": status})
    )?)
}

/// Returns the name and the login of the selected context. `what` is the summary line of errors.
fn selected_login(global: &Global, path: &Path, what: &str) -> Result<(String, Arc<Login>), ApiError> {
    let config = Config::read(path).map_err(|error| error.to_api_error(what))?;
    let (name, context) = config.select(global.context())?;
    let nodes = if global.endpoint.is_empty() { &context.endpoints } else { &global.endpoint };
    let login = Login::of(path, name, context, nodes)?.ok_or_else(|| {
        ApiError::new(Reason::Invalid, what, format!("context `{name}` has a certificate, not a login"))
            .hint("select another one with --context NAME, or remove this one with `quorate context delete NAME`")
    })?;
    Ok((name.to_owned(), login))
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;
    use quorate_args::{Arguments, Verb};
    use quorate_client::testing::fake_signer::FakeSigner;

    use super::*;
    use crate::login::tests::single_sign_on_context;

    fn target_of(line: &str, config: &Config) -> Result<Target, CliError> {
        let Arguments { global, verb } = Arguments::try_parse_from(line.split(' ')).unwrap();
        let Verb::Login(arguments) = verb else { panic!("unexpected verb") };
        target(&global, config, arguments)
    }

    fn administrator_config() -> Config {
        let contexts = [("default".to_owned(), FakeSigner::new(true).context())].into();
        Config { current: Some("default".to_owned()), contexts }
    }

    #[test]
    fn first_login_needs_an_address_and_a_pin() {
        let (none, pin) = (Config::default(), "0A".repeat(32));
        let complete = target_of(&format!("quorate login n2:7443 --ca-pin {pin}"), &none).unwrap();
        assert_eq!(complete, Target { nodes: vec!["n2:7443".to_owned()], trust: ClusterTrust::Pin([10; 32]) });
        for line in ["quorate login", "quorate login n2:7443", &format!("quorate login --ca-pin {pin}")] {
            let error = target_of(line, &none).unwrap_err();
            assert!(error.exit_code() == 2 && error.to_string().contains("login --print-command"), "{error}");
        }
        let short = Arguments::try_parse_from(["quorate", "login", "--ca-pin", "0a"]).unwrap_err().to_string();
        assert!(short.contains("expected 64 hexadecimal digits"), "{short}");

        let known = target_of("quorate login", &administrator_config()).unwrap();
        assert!(known.nodes == ["n1:7443"] && matches!(known.trust, ClusterTrust::Authorities(_)), "{known:?}");
    }

    #[test]
    fn login_replaces_only_an_earlier_login_to_the_same_cluster() {
        let (mut config, first) = (administrator_config(), single_sign_on_context());
        let administrator = config.contexts["default"].clone();
        assert_eq!(save_context(&mut config, Some("default"), first.clone()).unwrap_err().reason, Reason::Conflict);
        assert_eq!(save_context(&mut config, None, first.clone()).unwrap(), "default-2");

        let again = Context { endpoints: vec!["n2:7443".to_owned()], namespace: None, ..first.clone() };
        assert_eq!(save_context(&mut config, None, again).unwrap(), "default-2");
        assert_eq!(config.contexts["default-2"].endpoints, ["n2:7443", "n1:7443"]);
        assert_eq!(config.contexts["default-2"].namespace.as_deref(), Some("shop"));

        let other_cluster = Context { cluster: "another".to_owned(), ..first };
        assert_eq!(save_context(&mut config, None, other_cluster).unwrap(), "default-3");
        assert_eq!((config.current.as_deref(), &config.contexts["default"]), (Some("default-3"), &administrator));
    }
}
