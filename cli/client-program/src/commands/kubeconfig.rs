//! `quorate kubeconfig`: export a context as a kubeconfig for `kubectl`.
//!
//! `kubectl` supports one server per context, so each node gets its own context. All node
//! certificates share one extra server name, which proves cluster membership whichever node is at
//! an address.
//!
//! On a member, root needs no context: the node supplies the current addresses and, if necessary, new
//! credentials.
//!
//! For a context with a login, the kubeconfig names this binary as its credential plugin.
//!
//! Invariant: if stdout is a file, it is made private to its owner before the key is written.

pub(crate) mod merge;

use std::{
    fs::{File, Permissions},
    io,
    net::{SocketAddr, UdpSocket},
    os::{fd::AsFd, unix::fs::PermissionsExt as _},
    path::Path,
    sync::Arc,
};

use data_encoding::BASE64;
use quorate_args::{Global, socket_url};
use quorate_client::{
    administration, cert_renewal,
    config::{Context, DEFAULT_CONTEXT},
    error::CliError,
    exported_context::selectable_contexts,
    local_node,
    output::Console,
    transport::{self, Credential},
};
use quorate_host::clock::SystemClock;
use quorate_mesh::{ANY_NODE, UserIdentity};
use quorate_proto::{
    clock::Clock as _,
    error::{ApiError, Reason, chain},
};
use serde_json::{Value, json};

use crate::login::Login;

/// The summary line of every error of this command.
const EXPORT_FAILED: &str = "failed to generate a kubeconfig";

/// Hint for a user who has neither a context nor access to a node's socket.
const NO_CONTEXT_HINT: &str = "run the command as root on a running node, or create a cluster with `quorate init`";

/// The version of the credential plugin protocol. `kubectl` before 1.22 has no later one.
pub(super) const EXEC_API_VERSION: &str = "client.authentication.k8s.io/v1beta1";

/// Prints the kubeconfig to `console`, whose stdout is `output`. `socket` is the local node's.
pub(crate) async fn run(
    global: &Global,
    path: &Path,
    socket: &Path,
    output: &impl AsFd,
    console: &mut Console<'_>,
) -> Result<(), CliError> {
    let access = https_access(global, path, socket, EXPORT_FAILED).await?;
    if matches!(access.credential, Credential::Certificate(_)) {
        restrict_to_owner(output)?;
    }
    console.out.write_all(access.render(&access.name, global, path)?.as_bytes())?;
    Ok(note_expiry(&access.credential, console)?)
}

fn note_expiry(credential: &Credential, console: &mut Console<'_>) -> io::Result<()> {
    let Credential::Certificate(user) = credential else { return Ok(()) };
    let expiry = user.credentials.not_after;
    writeln!(console.err, "note: the credentials expire at {expiry}; generate a new kubeconfig before then")
}

/// The credentials and addresses with which an HTTPS client reaches the cluster.
pub(super) struct HttpsAccess {
    /// The name of the context.
    name: String,
    pub(super) context: Context,
    pub(super) credential: Credential,
    /// The nodes as `host:port`, at least one.
    pub(super) nodes: Vec<String>,
}

impl HttpsAccess {
    /// Renders a kubeconfig whose entries are named after `name`. `path` is the file of the contexts.
    fn render(&self, name: &str, global: &Global, path: &Path) -> io::Result<String> {
        let nodes: Vec<&str> = self.nodes.iter().map(String::as_str).collect();
        let namespace = global.namespace.as_deref().or(self.context.namespace.as_deref());
        if let Credential::Certificate(user) = &self.credential {
            return Ok(kubeconfig(name, &nodes, namespace, user));
        }
        let plugin = credential_plugin(&self.name, path)?;
        let user = KubeconfigUser { name: "login", ca: &self.context.identity, fields: &plugin };
        Ok(render(name, &nodes, namespace, &user))
    }
}

/// Selects the context for an HTTPS client. `what` is the summary line of errors.
pub(super) async fn https_access(
    global: &Global,
    path: &Path,
    socket: &Path,
    what: &str,
) -> Result<HttpsAccess, CliError> {
    let config = selectable_contexts(global, path, what)?;
    let socket = global.endpoint.iter().find_map(|endpoint| socket_url::path(endpoint)).unwrap_or(socket);
    let (name, context) = match config.select(global.context()) {
        Ok((name, stored)) if stored.uses_single_sign_on() => (name, stored.clone()),
        Ok((name, stored)) => {
            (name, local_context(global, socket, Some(stored)).await?.unwrap_or_else(|| stored.clone()))
        }
        Err(error) if global.context().is_none() && config.contexts.is_empty() => {
            (DEFAULT_CONTEXT, local_context(global, socket, None).await?.ok_or_else(|| error.hint(NO_CONTEXT_HINT))?)
        }
        Err(error) => return Err(error.into()),
    };
    let names_nodes = global.endpoint.iter().any(|endpoint| !endpoint.starts_with(socket_url::SCHEME));
    let known = if names_nodes { &global.endpoint } else { &context.endpoints };
    // Neither a socket nor SSH carries HTTPS.
    let nodes: Vec<String> = known.iter().filter(|node| !node.contains("://")).cloned().collect();
    if nodes.is_empty() {
        let api_error = ApiError::new(Reason::Invalid, what, "no node endpoint has a network address");
        return Err(api_error.hint("specify one with --endpoint HOST:PORT").into());
    }
    let credential = match Login::of(path, name, &context, &nodes)? {
        Some(login) => Credential::Login(login),
        None => Credential::Certificate(Arc::new(UserIdentity::from_pem(&context.identity).map_err(|error| {
            ApiError::new(Reason::Invalid, what, format!("invalid `identity` in the context: {}", chain(&error)))
                .hint("run `quorate context renew` as root on a node to reissue it")
        })?)),
    };
    Ok(HttpsAccess { name: name.to_owned(), context, credential, nodes })
}

/// Builds a context from the local node. It keeps the namespace and the unexpired credentials of
/// `stored`. Returns `None` if no member responds, or if `stored` belongs to another cluster.
async fn local_context(global: &Global, socket: &Path, stored: Option<&Context>) -> Result<Option<Context>, ApiError> {
    let Some(cluster) = local_node::member_cluster(socket).await.map(|cluster| cluster.to_string()) else {
        return Ok(None);
    };
    if stored.is_some_and(|stored| stored.cluster != cluster) {
        return Ok(None);
    }
    let client = transport::client(None, &[socket_url::format(socket)], global.request_timeout)?;
    let mut endpoints = administration::fetch_endpoints(&client).await?;
    // `kubectl` uses the first endpoint, and this machine is known to be up.
    endpoints.sort_by_cached_key(|endpoint| !is_local_address(endpoint));
    let wall = SystemClock::start().wall();
    let is_valid = |pem: &&String| UserIdentity::from_pem(pem).is_ok_and(|user| user.credentials.not_after > wall);
    let identity = match stored.map(|stored| &stored.identity).filter(is_valid) {
        Some(identity) => identity.clone(),
        None => cert_renewal::issue_new(&client, wall).await?.to_pem().to_string(),
    };
    let namespace = stored.and_then(|stored| stored.namespace.clone());
    Ok(Some(Context { endpoints, cluster, identity, namespace }))
}

/// Returns whether an endpoint's IP address belongs to this machine.
pub(crate) fn is_local_address(endpoint: &str) -> bool {
    endpoint.parse::<SocketAddr>().is_ok_and(|address| UdpSocket::bind((address.ip(), 0)).is_ok())
}

/// The parts of a kubeconfig that depend on the credential.
struct KubeconfigUser<'a> {
    name: &'a str,
    /// The cluster's CA certificates in PEM.
    ca: &'a str,
    /// The indented fields of the `user` entry.
    fields: &'a str,
}

/// Renders the kubeconfig of a user with a certificate.
pub(super) fn kubeconfig(name: &str, nodes: &[&str], namespace: Option<&str>, user: &UserIdentity) -> String {
    let [key, certificate, ca] = user.to_pem_parts();
    let [key, certificate] = [key, certificate].map(|part| BASE64.encode(part.as_bytes()));
    let fields = format!("    client-certificate-data: {certificate}\n    client-key-data: {key}\n");
    render(name, nodes, namespace, &KubeconfigUser { name: &user.name, ca: &ca, fields: &fields })
}

/// Renders the `exec` field with which `kubectl` asks this binary for the token of `context`. It has
/// absolute paths, because programs that embed `kubectl` often run with another environment.
fn credential_plugin(context: &str, contexts: &Path) -> io::Result<String> {
    let contexts = std::path::absolute(contexts)?;
    // The config file is `quorate/config.toml` in this directory.
    let config_home = contexts.ancestors().nth(2).unwrap_or(&contexts);
    let exec = json!({
        "apiVersion": EXEC_API_VERSION,
        "command": std::env::current_exe()?.to_string_lossy(),
        "args": ["credential", format!("--context={context}")],
        "env": [{"name": "XDG_CONFIG_HOME", "value": config_home.to_string_lossy()}],
    });
    Ok(format!("    exec: {exec}\n"))
}

/// Renders a kubeconfig. The first node's context takes the Quorate context's name and is the
/// current one.
fn render(name: &str, nodes: &[&str], namespace: Option<&str>, user: &KubeconfigUser<'_>) -> String {
    // JSON strings are valid YAML.
    let quoted = |text: &str| Value::from(text).to_string();
    let authorities = BASE64.encode(user.ca.as_bytes());
    let (current, user_name) = (quoted(name), quoted(&format!("{}@{name}", user.name)));
    let namespace = namespace.map(|name| format!("    namespace: {}\n", quoted(name))).unwrap_or_default();
    let (mut clusters, mut contexts) = (String::new(), String::new());
    for (index, node) in nodes.iter().enumerate() {
        let context = if index == 0 { current.clone() } else { quoted(&format!("{name}@{node}")) };
        let server = quoted(&format!("https://{node}"));
        clusters.push_str(&format!("- name: {context}\n  cluster:\n    server: {server}\n"));
        clusters.push_str(&format!("    tls-server-name: {ANY_NODE}\n    certificate-authority-data: {authorities}\n"));
        contexts.push_str(&format!("- name: {context}\n  context:\n    cluster: {context}\n    user: {user_name}\n"));
        contexts.push_str(&namespace);
    }
    let fields = user.fields;
    format!(
        "apiVersion: v1\nkind: Config\ncurrent-context: {current}\nclusters:\n{clusters}contexts:\n{contexts}users:\n\
         - name: {user_name}\n  user:\n{fields}"
    )
}

/// Removes group and other permissions from `output` if it is a regular file. Shell redirection
/// usually creates world-readable files.
pub(super) fn restrict_to_owner(output: &impl AsFd) -> io::Result<()> {
    let file = File::from(output.as_fd().try_clone_to_owned()?);
    let metadata = file.metadata()?;
    let mode = metadata.permissions().mode();
    if metadata.is_file() && mode & 0o077 != 0 {
        file.set_permissions(Permissions::from_mode(mode & 0o700))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use clap::Parser as _;
    use quorate_args::Arguments;
    use quorate_client::config::Config;
    use quorate_client::output::Escaping;
    use quorate_client::testing::fake_signer::FakeSigner;

    use super::*;

    /// Runs a command with one context configured. Returns its output and the mode of the output
    /// file.
    async fn run_command(line: &str, context: Context) -> (String, u32) {
        let directory = tempfile::tempdir().unwrap();
        let (contexts, out_path) = (directory.path().join("config.toml"), directory.path().join("answer"));
        Config { current: Some("dev".to_owned()), contexts: [("dev".to_owned(), context)].into() }
            .write(&contexts)
            .unwrap();
        let mut out = File::create(&out_path).unwrap();
        out.set_permissions(Permissions::from_mode(0o644)).unwrap();
        let (output, mut err) = (out.try_clone().unwrap(), Vec::new());
        let global = Arguments::try_parse_from(line.split(' ')).unwrap().global;
        let socket = directory.path().join("api.sock");
        let done = run(
            &global,
            &contexts,
            &socket,
            &output,
            &mut Console { out: &mut Escaping::new(&mut out), err: &mut Escaping::new(&mut err) },
        )
        .await;
        let message = done.err().map(|failure| failure.to_string()).unwrap_or_default();
        let mode = fs::metadata(&out_path).unwrap().permissions().mode() & 0o777;
        (fs::read_to_string(&out_path).unwrap() + &String::from_utf8(err).unwrap() + &message, mode)
    }

    #[tokio::test]
    async fn writes_one_context_per_node_to_a_private_file() {
        let endpoints = ["10.99.0.1:7443", "unix:///run/n2.sock", "[fd00::3]:7443"].map(str::to_owned).into();
        let context = Context { endpoints, ..FakeSigner::new(true).context() };
        let user = UserIdentity::from_pem(&context.identity).unwrap();
        let (mut text, mode) = run_command("quorate kubeconfig", context).await;
        assert_eq!(mode, 0o600);
        assert!(user.to_pem_parts()[0].starts_with("-----BEGIN EC PRIVATE KEY-----"), "fabric8 needs this label");
        for (part, name) in user.to_pem_parts().iter().zip(["KEY", "CERTIFICATE", "AUTHORITY"]) {
            text = text.replace(&BASE64.encode(part.as_bytes()), name);
        }
        insta::assert_snapshot!(text, @r#"
        apiVersion: v1
        kind: Config
        current-context: "dev"
        clusters:
        - name: "dev"
          cluster:
            server: "https://10.99.0.1:7443"
            tls-server-name: join.quorate.internal
            certificate-authority-data: AUTHORITY
        - name: "dev@[fd00::3]:7443"
          cluster:
            server: "https://[fd00::3]:7443"
            tls-server-name: join.quorate.internal
            certificate-authority-data: AUTHORITY
        contexts:
        - name: "dev"
          context:
            cluster: "dev"
            user: "ada@dev"
            namespace: "shop"
        - name: "dev@[fd00::3]:7443"
          context:
            cluster: "dev@[fd00::3]:7443"
            user: "ada@dev"
            namespace: "shop"
        users:
        - name: "ada@dev"
          user:
            client-certificate-data: CERTIFICATE
            client-key-data: KEY
        note: the credentials expire at 2028-01-15T08:00:00Z; generate a new kubeconfig before then
        "#);
    }

    #[tokio::test]
    async fn login_becomes_a_credential_plugin() {
        let text = run_command("quorate kubeconfig", crate::login::tests::single_sign_on_context()).await.0;
        let (_, exec) = text.split_once("- name: \"login@dev\"\n  user:\n    exec: ").unwrap();
        let exec: Value = serde_json::from_str(exec).unwrap();
        assert_eq!(exec["args"], json!(["credential", "--context=dev"]));
        assert!(exec["command"].as_str().unwrap().starts_with('/'), "{exec}");
    }

    #[tokio::test]
    async fn missing_context_hints_at_a_node() {
        let directory = tempfile::tempdir().unwrap();
        let (mut out, mut err) = (Vec::new(), Vec::new());
        let global = Arguments::try_parse_from(["quorate", "kubeconfig"]).unwrap().global;
        let mut console = Console { out: &mut Escaping::new(&mut out), err: &mut Escaping::new(&mut err) };
        let [contexts, socket] = ["config.toml", "api.sock"].map(|name| directory.path().join(name));
        let message = run(&global, &contexts, &socket, &io::stdout(), &mut console).await.unwrap_err();
        assert!(message.to_string().contains("hint: run the command as root on a running node"), "{message}");
    }

    #[tokio::test]
    async fn fails_without_network_endpoint_or_valid_identity() {
        let valid = FakeSigner::new(true).context();
        let text = run_command("quorate kubeconfig", Context { endpoints: Vec::new(), ..valid.clone() }).await.0;
        assert_eq!(
            text,
            "error: failed to generate a kubeconfig\n  because: no node endpoint has a network address\n  hint: specify one with --endpoint HOST:PORT"
        );
        let text = run_command("quorate kubeconfig", Context { identity: "SECRET".to_owned(), ..valid }).await.0;
        assert!(text.contains("because: invalid `identity` in the context: ") && !text.contains("SECRET"), "{text}");
    }
}
