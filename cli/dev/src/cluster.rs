//! API access for `quorate dev`: clients and the node list.
//!
//! It connects like any other client, through the context written at bootstrap.

use std::{path::Path, time::Duration};

use quorate_client::{
    client::Client,
    config::{Config, Context},
    transport,
};
use quorate_objects::{kinds::NODES, object::Object};
use quorate_proto::{
    error::{ApiError, Reason},
    kv::query::ReadConsistency,
    rpc::{OutputFormat, Selection},
};

use crate::topology::{Host, Topology};

const CONNECT_FAILED: &str = "failed to connect to the dev cluster";

/// Returns a client for the cluster, or `None` if its context does not exist.
///
/// # Errors
/// Fails if the context is unusable.
pub(crate) fn client(
    contexts: &Path,
    topology: &Topology,
    request_timeout: Duration,
) -> Result<Option<Client>, ApiError> {
    match context(contexts, topology)? {
        Some(context) => transport::client(Some(&context), &context.endpoints, request_timeout).map(Some),
        None => Ok(None),
    }
}

/// Returns a client that contacts only `host`.
///
/// # Errors
/// Fails if the cluster's context does not exist.
pub(crate) fn host_client(
    contexts: &Path,
    topology: &Topology,
    host: &Host,
    request_timeout: Duration,
) -> Result<Client, ApiError> {
    let missing =
        || ApiError::new(Reason::NotFound, CONNECT_FAILED, format!("context `{}` does not exist", topology.context()));
    let context = context(contexts, topology)?.ok_or_else(missing)?;
    transport::client(Some(&context), &[host.endpoint().to_string()], request_timeout)
}

fn context(contexts: &Path, topology: &Topology) -> Result<Option<Context>, ApiError> {
    let mut config = Config::read(contexts).map_err(|error| error.to_api_error(CONNECT_FAILED))?;
    Ok(config.contexts.remove(topology.context()))
}

/// Lists all nodes with a linearizable read.
///
/// # Errors
/// See [`Client::request`].
pub(crate) async fn nodes(client: &Client) -> Result<Vec<Object>, ApiError> {
    let selection = Selection {
        kind: NODES.qualified(),
        namespace: None,
        labels: String::new(),
        fields: String::new(),
        format: OutputFormat::Objects,
        read: ReadConsistency::Linearizable,
    };
    let (_revision, nodes) = client.list(selection).await?;
    Ok(nodes)
}
