//! `quorate context`: which clusters this user knows, which one is meant, and the way back in when a certificate has ended.
//!
//! Invariant: nothing secret is printed.

use std::path::Path;

use quorate_node::clock::SystemClock;
use quorate_proto::{
    clock::{Clock as _, Timestamp},
    error::Refusal,
    rpc::{Answer, Request},
};

use crate::{
    args::{Context, Global},
    client::{
        Client, cert_renewal,
        transport::{self, unix},
        unexpected,
    },
    config::{self, Config},
    error::Failure,
    output::{Aligned, Console},
};

/// What is refused.
const NOT_RENEWED: &str = "no context was renewed";

pub(crate) async fn run(
    global: &Global,
    path: &Path,
    arguments: Context,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    match arguments {
        Context::List => {
            let config = Config::read(path).map_err(|error| error.refusal("contexts were not read"))?;
            list(&config, console)
        }
        Context::Use { name } => {
            let chosen = Config::update(path, |config| {
                config.choose(Some(&name))?;
                config.current = Some(name.clone());
                Ok::<_, Refusal>(())
            });
            chosen.map_err(|error| error.refusal("the context was not chosen"))??;
            writeln!(console.out, "Switched to context \"{name}\".")?;
            Ok(())
        }
        Context::Set { name, current } => {
            let Some(namespace) = &global.namespace else {
                let because = "it was not said which namespace it is to mean";
                return Err(Failure::usage("no context was changed", because, "name one with --namespace"));
            };
            let named = name.as_deref().or(global.context()).filter(|_| !current);
            let changed = Config::update(path, |config| {
                let name = config.choose(named)?.0.to_owned();
                if let Some(context) = config.contexts.get_mut(&name) {
                    context.namespace = Some(namespace.clone());
                }
                Ok::<_, Refusal>(name)
            });
            let name = changed.map_err(|error| error.refusal("no context was changed"))??;
            writeln!(console.out, "Context \"{name}\" modified.")?;
            Ok(())
        }
        Context::Delete { name } => {
            let deleted = Config::update(path, |config| {
                config.choose(Some(&name))?;
                config.contexts.remove(&name);
                let was_current = config.current.take_if(|current| *current == name).is_some();
                Ok::<_, Refusal>(was_current && !config.contexts.is_empty())
            });
            let must_choose = deleted.map_err(|error| error.refusal("the context was not deleted"))??;
            writeln!(console.out, "Deleted context \"{name}\".")?;
            if must_choose {
                writeln!(console.err, "It was the current one: `quorate context use NAME` chooses another")?;
            }
            Ok(())
        }
        Context::Renew => {
            let own = [format!("{}{}", unix::SCHEME, unix::SOCKET)];
            let asked = if global.endpoint.is_empty() { own.as_slice() } else { global.endpoint.as_slice() };
            let client = transport::client(None, asked, global.request_timeout)?;
            renew(&client, path, global.context(), SystemClock::start().wall(), console).await
        }
    }
}

/// Lets this user in again by all contexts of the node's cluster, or by the named one; if there is none, it is made, and is the current one.
async fn renew(
    client: &Client,
    path: &Path,
    named: Option<&str>,
    wall: Timestamp,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let user = cert_renewal::anew(client, wall).await?;
    let endpoints = match client.ask(Request::Endpoints).await? {
        Answer::Endpoints(endpoints) => endpoints,
        answer => return Err(unexpected(&Request::Endpoints, &answer).into()),
    };
    let (cluster, identity) = (user.cluster.to_string(), user.to_pem().to_string());
    let renewed = Config::update(path, |config| {
        let mut renewed = Vec::new();
        for (name, context) in &mut config.contexts {
            if context.cluster == cluster && named.is_none_or(|named| named == name) {
                context.identity.clone_from(&identity);
                context.learn("", &endpoints);
                renewed.push(name.clone());
            }
        }
        if renewed.is_empty() {
            let context = config::Context { endpoints, cluster, identity, namespace: None };
            renewed.push(config.enter(named, context, NOT_RENEWED)?);
        }
        Ok::<_, Refusal>(renewed)
    });
    for name in renewed.map_err(|error| error.refusal(NOT_RENEWED))?? {
        writeln!(console.out, "context/{name} renewed")?;
    }
    Ok(())
}

fn list(config: &Config, console: &mut Console<'_>) -> Result<(), Failure> {
    if config.contexts.is_empty() {
        writeln!(console.err, "No contexts found. `quorate dev up` makes a cluster to try, `quorate up` founds one.")?;
        return Ok(());
    }
    let mut rows = vec![["CURRENT", "NAME", "CLUSTER", "NAMESPACE", "ENDPOINTS"].map(str::to_owned).to_vec()];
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
    Aligned::default().print(&rows, console.out)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;
    use quorate_mesh::UserIdentity;

    use super::*;
    use crate::{
        args::{Arguments, Verb},
        client::cert_renewal::tests::{Signer, day},
    };

    async fn typed(path: &Path, line: &str) -> String {
        let (mut out, mut err) = (Vec::new(), Vec::new());
        let Arguments { global, verb } = Arguments::try_parse_from(line.split(' ')).unwrap();
        let Verb::Context(arguments) = verb else { panic!("another verb") };
        let result = run(&global, path, arguments, &mut Console { out: &mut out, err: &mut err }).await;
        let said = result.err().map(|failure| format!("{failure}\n")).unwrap_or_default();
        String::from_utf8([out, err, said.into_bytes()].concat()).unwrap()
    }

    #[tokio::test]
    async fn a_context_is_listed_chosen_and_given_a_namespace() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("config.toml");
        let mut printed = typed(&path, "quorate context list").await;
        let context = |port| crate::config::Context {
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
            printed.push_str(&typed(&path, line).await);
        }
        insta::assert_snapshot!(printed);
    }

    #[tokio::test]
    async fn whoever_was_away_for_longer_than_a_certificate_is_good_gets_in_again_by_a_node() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("config.toml");
        let signer = Signer::new(true);
        let old = signer.context();
        let other = config::Context { cluster: "another".to_owned(), ..old.clone() };
        let contexts = [("default".to_owned(), other.clone()), ("dev".to_owned(), old.clone())].into();
        Config { current: Some("dev".to_owned()), contexts }.write(&path).unwrap();
        let renewed = async |named: Option<&str>| {
            let (mut out, mut err) = (Vec::new(), Vec::<u8>::new());
            let mut console = Console { out: &mut out, err: &mut err };
            let done = renew(&signer.client(), &path, named, day(500), &mut console).await;
            done.map_or_else(|failure| failure.to_string(), |()| String::from_utf8(out).unwrap())
        };

        assert_eq!(renewed(None).await, "context/dev renewed\n");
        let mut config = Config::read(&path).unwrap();
        let dev = config.contexts.remove("dev").unwrap();
        assert_eq!(dev.endpoints, ["n2:7443", "n1:7443"], "where the nodes are now comes first");
        let (identity, endpoints) = (old.identity.clone(), old.endpoints.clone());
        assert_eq!(config::Context { identity, endpoints, ..dev.clone() }, old, "nothing else has changed");
        assert!(UserIdentity::from_pem(&dev.identity).unwrap().credentials.not_after > day(500));
        assert_eq!(config.contexts["default"], other, "it is of another cluster");

        // On a machine that knew the cluster by no context, one is made, under a free name, and is meant from then on.
        config.write(&path).unwrap();
        assert!(renewed(Some("default")).await.contains("the context `default` is of the cluster another"));
        assert_eq!(renewed(None).await, "context/default-2 renewed\n");
        assert_eq!(Config::read(&path).unwrap().current.as_deref(), Some("default-2"));
        assert_eq!(renewed(Some("shop")).await, "context/shop renewed\n");
        assert_eq!(Config::read(&path).unwrap().contexts["shop"].endpoints, ["n2:7443"]);
    }
}
