//! `quorate kubeconfig`: a context as `kubectl` reads it.
//!
//! `kubectl` asks one server for each context, so every node gets a context. All nodes answer to one name beside their own: by that, whichever is at an
//! address shows that it is of this cluster.
//!
//! Invariant: a file that the shell has opened for the answer is the user's alone before the key is written.

use std::{
    fs::{File, Permissions},
    io,
    os::{fd::AsFd, unix::fs::PermissionsExt as _},
    path::Path,
};

use data_encoding::BASE64;
use quorate_mesh::{ANY_NODE, UserIdentity};
use quorate_proto::error::{Reason, Refusal, chain};
use serde_json::Value;

use crate::{args::Global, client::transport::unix, config::Config, error::Failure, output::Console};

/// What is refused.
const NOT_PRINTED: &str = "no kubeconfig was printed";

/// What to do without any context: a node that joined has none, and its socket is no way for `kubectl`.
const NO_CONTEXT: &str = "`quorate context renew` on a node, as root, makes one; `quorate up` founds a cluster";

/// Prints it to `console`, whose answers go to `output`.
pub(crate) fn run(global: &Global, path: &Path, output: &impl AsFd, console: &mut Console<'_>) -> Result<(), Failure> {
    let config = Config::read(path).map_err(|error| error.refusal(NOT_PRINTED))?;
    let named = global.context();
    let (name, context) = config.choose(named).map_err(|refusal| match named {
        None if config.contexts.is_empty() => refusal.hint(NO_CONTEXT),
        _ => refusal,
    })?;
    let user = UserIdentity::from_pem(&context.identity).map_err(|error| {
        Refusal::new(Reason::Invalid, NOT_PRINTED, format!("the context's `identity`: {}", chain(&error)))
            .hint("`quorate context renew` on a node, as root, makes it anew")
    })?;
    let known = if global.endpoint.is_empty() { &context.endpoints } else { &global.endpoint };
    let nodes: Vec<&str> = known.iter().map(String::as_str).filter(|node| !node.starts_with(unix::SCHEME)).collect();
    if nodes.is_empty() {
        let refusal = Refusal::new(Reason::Invalid, NOT_PRINTED, "no node is known by its port");
        return Err(refusal.hint("name one with --endpoint HOST:PORT").into());
    }
    let namespace = global.namespace.as_deref().or(context.namespace.as_deref());
    close_to_others(output)?;
    console.out.write_all(kubeconfig(name, &nodes, namespace, &user).as_bytes())?;
    writeln!(console.err, "note: this is good until {}: print it anew before", user.credentials.not_after)?;
    Ok(())
}

/// Its text. The first node's context has the name of ours, and is the current one.
fn kubeconfig(name: &str, nodes: &[&str], namespace: Option<&str>, user: &UserIdentity) -> String {
    // As in JSON, which is YAML, too.
    let quoted = |text: &str| Value::from(text).to_string();
    let [key, certificate, authorities] = user.to_pem_parts().map(|part| BASE64.encode(part.as_bytes()));
    let (current, who) = (quoted(name), quoted(&format!("{}@{name}", user.name)));
    let namespace = namespace.map(|name| format!("    namespace: {}\n", quoted(name))).unwrap_or_default();
    let (mut clusters, mut contexts) = (String::new(), String::new());
    for (index, node) in nodes.iter().enumerate() {
        let context = if index == 0 { current.clone() } else { quoted(&format!("{name}@{node}")) };
        let server = quoted(&format!("https://{node}"));
        clusters.push_str(&format!("- name: {context}\n  cluster:\n    server: {server}\n"));
        clusters.push_str(&format!("    tls-server-name: {ANY_NODE}\n    certificate-authority-data: {authorities}\n"));
        contexts.push_str(&format!("- name: {context}\n  context:\n    cluster: {context}\n    user: {who}\n"));
        contexts.push_str(&namespace);
    }
    let secrets = format!("    client-certificate-data: {certificate}\n    client-key-data: {key}\n");
    format!(
        "apiVersion: v1\nkind: Config\ncurrent-context: {current}\nclusters:\n{clusters}contexts:\n{contexts}users:\n\
         - name: {who}\n  user:\n{secrets}"
    )
}

/// Takes the file that an answer goes to from everybody but its owner, if it is one: shells let all read what they make.
fn close_to_others(output: &impl AsFd) -> io::Result<()> {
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

    use super::*;
    use crate::{args::Arguments, client::cert_renewal::tests::Signer, config::Context};

    /// What a command line prints, given one context, and the mode of the file that it was printed to.
    fn printed(line: &str, context: Context) -> (String, u32) {
        let directory = tempfile::tempdir().unwrap();
        let (contexts, answer) = (directory.path().join("config.toml"), directory.path().join("answer"));
        Config { current: Some("dev".to_owned()), contexts: [("dev".to_owned(), context)].into() }
            .write(&contexts)
            .unwrap();
        let mut out = File::create(&answer).unwrap();
        out.set_permissions(Permissions::from_mode(0o644)).unwrap();
        let (output, mut err) = (out.try_clone().unwrap(), Vec::new());
        let global = Arguments::try_parse_from(line.split(' ')).unwrap().global;
        let done = run(&global, &contexts, &output, &mut Console { out: &mut out, err: &mut err });
        let refused = done.err().map(|failure| failure.to_string()).unwrap_or_default();
        let mode = fs::metadata(&answer).unwrap().permissions().mode() & 0o777;
        (fs::read_to_string(&answer).unwrap() + &String::from_utf8(err).unwrap() + &refused, mode)
    }

    #[test]
    fn kubectl_gets_a_context_for_every_node_in_a_file_that_nobody_else_can_read() {
        let endpoints = ["10.99.0.1:7443", "unix:///run/n2.sock", "[fd00::3]:7443"].map(str::to_owned).into();
        let context = Context { endpoints, ..Signer::new(true).context() };
        let user = UserIdentity::from_pem(&context.identity).unwrap();
        let (mut text, mode) = printed("quorate kubeconfig", context);
        assert_eq!(mode, 0o600);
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
        note: this is good until 2028-01-15T08:00:00Z: print it anew before
        "#);
    }

    #[test]
    fn on_a_node_that_joined_it_is_told_how_to_get_a_context() {
        let directory = tempfile::tempdir().unwrap();
        let (mut out, mut err) = (Vec::new(), Vec::new());
        let global = Arguments::try_parse_from(["quorate", "kubeconfig"]).unwrap().global;
        let mut console = Console { out: &mut out, err: &mut err };
        let refused = run(&global, &directory.path().join("config.toml"), &io::stdout(), &mut console).unwrap_err();
        assert!(
            refused.to_string().contains("hint: `quorate context renew` on a node, as root, makes one"),
            "{refused}"
        );
    }

    #[test]
    fn without_a_node_or_a_key_nothing_is_printed() {
        let whole = Signer::new(true).context();
        let text = printed("quorate kubeconfig --endpoint unix:///run/n2.sock", whole.clone()).0;
        assert_eq!(
            text,
            "error: no kubeconfig was printed\n  because: no node is known by its port\n  hint: name one with --endpoint HOST:PORT"
        );
        let text = printed("quorate kubeconfig", Context { identity: "SECRET".to_owned(), ..whole }).0;
        assert!(text.contains("because: the context's `identity`: ") && !text.contains("SECRET"), "{text}");
    }
}
