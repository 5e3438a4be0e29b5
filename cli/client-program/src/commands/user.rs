//! `quorate user`: add, list and revoke users.
//!
//! A new user's private key is generated here, printed once, and neither sent nor stored.
//!
//! Invariant: if stdout is a file, it is made private to its owner before the key is written.

mod node_access;

use std::io;

use quorate_args::{AddUser, CredentialFormat, User};
use quorate_client::{
    administration,
    cert_renewal::{issue_error, request_certificate},
    client::unexpected,
    config::{Config, Context, DEFAULT_CONTEXT},
    error::CliError,
    output::TableWriter,
    session::Session,
};
use quorate_mesh::PrivateKey;
use quorate_proto::rpc::{
    Request, Response,
    user::{NewUser, UserRequest},
};

use crate::commands::kubeconfig::{kubeconfig, restrict_to_owner};

pub(crate) async fn run(session: &mut Session<'_>, verb: User) -> Result<(), CliError> {
    match verb {
        User::Add(arguments) => add(session, arguments).await,
        User::List => {
            let request = Request::User(UserRequest::List);
            let table = match session.client.request(request.clone()).await? {
                Response::Table(table) => table,
                response => return Err(unexpected(&request, &response).into()),
            };
            let mut rows = vec![table.columns.into_iter().map(|column| column.name).collect()];
            rows.extend(table.rows.into_iter().map(|row| row.cells));
            Ok(TableWriter::default().print(&rows, session.console.out)?)
        }
        User::Revoke { name } => {
            let request =
                Request::User(UserRequest::Revoke { request: session.client.request_id(), name: name.clone() });
            match session.client.request(request.clone()).await? {
                Response::Done => Ok(writeln!(session.console.out, "user/{name} revoked")?),
                response => Err(unexpected(&request, &response).into()),
            }
        }
    }
}

async fn add(session: &mut Session<'_>, arguments: AddUser) -> Result<(), CliError> {
    let AddUser { name, role, all_namespaces, group: groups, output } = arguments;
    let namespace = session.named_namespace.clone();
    // A default would either grant too much, or grant it in a namespace that the command does not name.
    if role.is_some() && all_namespaces == namespace.is_some() {
        let hint = "pass -n NAME for one namespace, or -A for the whole cluster";
        return Err(CliError::usage("failed to add the user", "--role needs exactly one of -n and -A", hint));
    }
    let endpoints = administration::fetch_endpoints(&session.client).await?;
    restrict_to_owner(&io::stdout())?;
    let unrestricted_before = node_access::unrestricted(session, role.as_deref(), namespace.as_deref()).await;
    let (request, key) = (session.client.request_id(), PrivateKey::generate().map_err(|error| issue_error(&error))?);
    let add = |signing_request| {
        let (name, role, namespace) = (name.clone(), role.clone(), namespace.clone());
        Request::User(UserRequest::Add(NewUser { request, name, groups, role, namespace, signing_request }))
    };
    let user = request_certificate(&session.client, key, add, session.clock.wall()).await?;
    let credentials = match output {
        CredentialFormat::Kubeconfig => {
            let nodes: Vec<_> = endpoints.iter().map(String::as_str).collect();
            kubeconfig(DEFAULT_CONTEXT, &nodes, namespace.as_deref(), &user)
        }
        CredentialFormat::Context => {
            let context = Context {
                endpoints,
                cluster: user.cluster.to_string(),
                identity: user.to_pem().to_string(),
                namespace: namespace.clone(),
            };
            let config = Config {
                current: Some(DEFAULT_CONTEXT.to_owned()),
                contexts: [(DEFAULT_CONTEXT.to_owned(), context)].into(),
            };
            toml::to_string_pretty(&config).map_err(io::Error::other)?
        }
    };
    session.console.out.write_all(credentials.as_bytes())?;
    writeln!(session.console.err, "user/{name} added; the credentials expire at {}", user.credentials.not_after)?;
    let unrestricted_after = node_access::unrestricted(session, role.as_deref(), namespace.as_deref()).await;
    match (unrestricted_before, unrestricted_after) {
        (Ok(before), Ok(after)) => {
            for line in node_access::describe(&before, &after) {
                writeln!(session.console.err, "{line}")?;
            }
        }
        // The user has been added, so this is no reason to fail.
        (Err(error), _) | (_, Err(error)) => {
            session.warn(&[format!("failed to check whether the role allows privileged pods: {}", error.because)])?;
        }
    }
    Ok(())
}
