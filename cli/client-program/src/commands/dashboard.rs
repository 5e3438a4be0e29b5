//! `quorate dashboard`: serve the web dashboard on a loopback port, signed in as the context's user.
//!
//! The command prints a one-time link, and a new one whenever a link has been used. It runs until
//! it is interrupted, and follows the cluster's membership so that it can fail over.

mod confined;
mod connector;
mod pasted_compose;
mod project;
mod runner;

use std::{io, net::Ipv4Addr, path::Path, sync::Arc, time::Duration};

use quorate_args::{Global, dashboard::DashboardArgs};
use quorate_client::{client::Client, error::CliError, output::Console, transport};
use quorate_dashboard::{Dashboard, Gateway, Upstream};
use quorate_host::clock::SystemRandom;
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::{Request, Response},
};
use tokio::{net::TcpListener, sync::watch};

pub use self::runner::run_confined;
use self::{connector::TlsConnector, runner::CliRunner};
use super::kubeconfig::{self, HttpsAccess};
use crate::browser::open_browser;

/// The summary line of every error of this command.
const OPEN_FAILED: &str = "failed to open the dashboard";

/// The preferred port. A stable origin lets the browser keep its settings and bookmarks.
const DEFAULT_PORT: u16 = 7480;

/// Interval between requests for the addresses of the nodes.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(30);

/// Returns the dashboard that a daemon serves on its HTTPS port.
pub fn frontend() -> Arc<Dashboard> {
    Arc::new(Dashboard::new(Arc::new(CliRunner), Arc::new(SystemRandom)))
}

pub(crate) async fn run(
    global: &Global,
    path: &Path,
    socket: &Path,
    arguments: DashboardArgs,
    console: &mut Console<'_>,
) -> Result<(), CliError> {
    let HttpsAccess { context, credential, nodes, .. } =
        kubeconfig::https_access(global, path, socket, OPEN_FAILED).await?;
    let client = transport::client_with(Some(credential.clone()), &nodes, global.request_timeout)?;
    let upstream = Arc::new(Upstream::new(Box::new(TlsConnector::new(credential, &context)), nodes));
    upstream.check().await?;
    let listener = listen(arguments.port).await?;
    let namespace = global.namespace.as_ref().or(context.namespace.as_ref());
    let page = namespace.map(|namespace| format!("namespace={namespace}&")).unwrap_or_default();
    let prefix = format!("http://{}/dashboard/#/?{page}code=", listener.local_addr()?);
    let gateway = Gateway::new(Arc::clone(&upstream), Arc::new(SystemRandom));
    let codes = gateway.codes();
    tokio::select! {
        never = gateway.serve(listener) => match never {},
        never = discover_nodes(&client, &upstream) => match never {},
        printed = print_links(&prefix, codes, !arguments.no_open, console) => Ok(printed?),
    }
}

async fn listen(port: Option<u16>) -> Result<TcpListener, ApiError> {
    let bound = match TcpListener::bind((Ipv4Addr::LOCALHOST, port.unwrap_or(DEFAULT_PORT))).await {
        Err(error) if port.is_none() && error.kind() == io::ErrorKind::AddrInUse => {
            TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await
        }
        bound => bound,
    };
    bound.map_err(|error| {
        let because = format!("failed to listen on 127.0.0.1:{}: {error}", port.unwrap_or(DEFAULT_PORT));
        ApiError::new(Reason::Conflict, OPEN_FAILED, because).hint("choose another port with --port")
    })
}

async fn discover_nodes(client: &Client, upstream: &Upstream) -> ! {
    loop {
        match client.request(Request::Endpoints).await {
            Ok(Response::Endpoints(nodes)) => {
                client.add_endpoints(&nodes);
                upstream.add_nodes(&nodes);
            }
            // The page reports an unreachable cluster.
            response => tracing::debug!(?response, "failed to discover the nodes"),
        }
        tokio::time::sleep(DISCOVERY_INTERVAL).await;
    }
}

/// Prints the link of each code, and opens the first one if `open` is set.
async fn print_links(
    prefix: &str,
    mut codes: watch::Receiver<String>,
    open: bool,
    console: &mut Console<'_>,
) -> io::Result<()> {
    let link = format!("{prefix}{}", *codes.borrow_and_update());
    writeln!(console.err, "Serving the dashboard until Ctrl-C. This link signs in one browser:")?;
    writeln!(console.out, "{link}")?;
    console.out.flush()?;
    if open && let Err(error) = open_browser(&link) {
        writeln!(console.err, "note: failed to start a browser: {error}")?;
    }
    while codes.changed().await.is_ok() {
        writeln!(console.err, "A browser has signed in. This link signs in another:")?;
        writeln!(console.out, "{prefix}{}", *codes.borrow_and_update())?;
        console.out.flush()?;
    }
    Ok(())
}
