//! Connections without a client certificate, and the questions that precede a login.

use std::{sync::Arc, time::Duration};

use futures_util::{StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use quorate_host::clock::SystemClock;
use quorate_mesh::{Client, ClientError, ClusterTrust, quic::frame};
use quorate_proto::{
    codec::cap,
    error::{ApiError, Reason},
    rpc::login::{BearerHeader, BearerToken, LoginResponse, LoginSettings},
};
use tokio::time::{sleep, timeout};

use super::{CONNECT_FAILED, DIAL_STAGGER, connection_lost, dial_timeout_error, merge_errors};
use crate::client::{is_retryable, unexpected};

/// Timeout for one node's answer. A token with a new key waits for the node to fetch that key.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);

/// Hint for unreachable nodes.
const UNREACHABLE_HINT: &str = "check that the nodes are running and UDP is not blocked, or use --endpoint HOST:PORT";

/// A user as the cluster sees it.
pub struct AuthenticatedUser {
    /// The user name that RBAC bindings match.
    pub name: String,
    /// The groups that RBAC bindings match.
    pub groups: Vec<String>,
}

/// The way to log in to a cluster.
pub struct LoginDescription {
    /// The provider and the client.
    pub settings: LoginSettings,
    /// The value of `oidc-client-secret`.
    pub client_secret: Option<BearerToken>,
}

/// Connects to the node at `host:port`.
pub(super) async fn connect(node: &str, trust: &ClusterTrust) -> Result<Client, ApiError> {
    let connected = Client::connect_as_bearer(&[node.to_owned()], trust, Arc::new(SystemClock::start())).await;
    connected.map_err(|error| {
        let (reason, hint) = match &error {
            ClientError::OtherCluster { .. } => (
                Reason::Unauthorized,
                "check the address and --ca-pin, which changes when the CA is rotated; an administrator gets both from \
                 `quorate login --print-command`",
            ),
            ClientError::ServerCertificateExpired { .. } => (Reason::Unavailable, super::quic::EXPIRED_NODE_HINT),
            _ => (Reason::Unavailable, UNREACHABLE_HINT),
        };
        let because = match &error {
            ClientError::OtherCluster { .. } => format!("{node}: the node's certificate is not from the expected CA"),
            error => super::quic::describe(error),
        };
        ApiError::new(reason, CONNECT_FAILED, because).hint(hint)
    })
}

/// Asks any of `nodes` how to log in.
pub fn describe_login<'a>(
    nodes: &'a [String],
    trust: &'a ClusterTrust,
) -> BoxFuture<'a, Result<LoginDescription, ApiError>> {
    Box::pin(async move {
        let header = BearerHeader::DescribeLogin;
        match ask(nodes, trust, &header).await? {
            LoginResponse::Settings(settings) => Ok(LoginDescription { settings, client_secret: None }),
            LoginResponse::SettingsWithSecret { settings, client_secret } => {
                Ok(LoginDescription { settings, client_secret: Some(client_secret) })
            }
            response => Err(unexpected(&header, &response)),
        }
    })
}

/// Asks any of `nodes` whom an ID token identifies.
pub fn who_am_i<'a>(
    nodes: &'a [String],
    trust: &'a ClusterTrust,
    token: &'a BearerToken,
) -> BoxFuture<'a, Result<AuthenticatedUser, ApiError>> {
    Box::pin(async move {
        let header = BearerHeader::WhoAmI(token.clone());
        match ask(nodes, trust, &header).await? {
            LoginResponse::User { name, groups } => Ok(AuthenticatedUser { name, groups }),
            response => Err(unexpected(&header, &response)),
        }
    })
}

async fn ask(nodes: &[String], trust: &ClusterTrust, header: &BearerHeader) -> Result<LoginResponse, ApiError> {
    let answer = match first_answer(nodes, trust, header).await {
        // A busy node can miss one handshake.
        Err(error) if is_retryable(&error) => first_answer(nodes, trust, header).await,
        answer => answer,
    };
    match answer? {
        LoginResponse::Error(error) => Err(error),
        response => Ok(response),
    }
}

/// Asks the nodes with staggered starts, because a powered-off host looks like a slow one.
async fn first_answer(
    nodes: &[String],
    trust: &ClusterTrust,
    header: &BearerHeader,
) -> Result<LoginResponse, ApiError> {
    let mut attempts = FuturesUnordered::new();
    for (turn, node) in (0_u32..).zip(nodes) {
        attempts.push(async move {
            sleep(DIAL_STAGGER * turn).await;
            let answer = timeout(ANSWER_TIMEOUT, Box::pin(ask_node(node, trust, header))).await;
            answer.unwrap_or_else(|_| Err(dial_timeout_error(node).hint(UNREACHABLE_HINT)))
        });
    }
    let mut failures = Vec::new();
    while let Some(attempt) = attempts.next().await {
        match attempt {
            Ok(response) => return Ok(response),
            Err(failure) => failures.push(failure),
        }
    }
    Err(merge_errors(failures))
}

async fn ask_node(node: &str, trust: &ClusterTrust, header: &BearerHeader) -> Result<LoginResponse, ApiError> {
    let client = connect(node, trust).await?;
    let mut stream = client.open().await.map_err(|error| connection_lost(&error))?;
    stream.write_frame(header, cap::CONTROL).await.map_err(|error| connection_lost(&error))?;
    stream.finish().map_err(|error| connection_lost(&error))?;
    frame::expect(&mut stream.receive, cap::API).await.map_err(|error| connection_lost(&error))
}
