//! Endpoint discovery.
//!
//! The context written at bootstrap contains only one node. Each command also requests the list of
//! endpoints, so that later commands and running watches can fail over. Discovery runs concurrently
//! with the command, and the config file is written only if it changes.

use std::{path::Path, time::Duration};

use quorate_proto::rpc::{Request, Response};
use tokio::time::timeout;

use crate::{
    client::Client,
    config::{Config, ConfigError},
    error::CliError,
    exported_context::ENVIRONMENT_NAME,
};

/// Time that a finished command waits for discovery to complete.
const DISCOVERY_GRACE: Duration = Duration::from_millis(250);

/// Runs a command with discovery in the background.
///
/// # Errors
/// Returns the command's error.
pub async fn with_discovery(
    discovery: impl Future<Output = ()>,
    command: impl Future<Output = Result<(), CliError>>,
) -> Result<(), CliError> {
    tokio::pin!(discovery, command);
    tokio::select! {
        biased;
        done = &mut command => {
            if done.is_ok() {
                // If discovery times out, the next command retries it.
                timeout(DISCOVERY_GRACE, discovery).await.unwrap_or_default();
            }
            done
        }
        () = &mut discovery => command.await,
    }
}

/// Fetches the cluster's endpoints, adds them to the client and saves them in the context `name`.
///
/// # Errors
/// Fails if the config file cannot be written. An unreachable cluster is left for the command to
/// report.
pub async fn discover_endpoints(client: &Client, contexts: &Path, name: Option<&str>) -> Result<(), ConfigError> {
    // The local socket reaches only one node and has no context to update.
    let Some(name) = name else { return Ok(()) };
    let Ok(Response::Endpoints(advertised)) = client.request(Request::Endpoints).await else { return Ok(()) };
    let responder = client.add_endpoints(&advertised);
    if name == ENVIRONMENT_NAME {
        return Ok(());
    }
    Config::update(contexts, |config| {
        if let Some(context) = config.contexts.get_mut(name) {
            context.merge_endpoints(&responder.unwrap_or_default(), &advertised);
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{config::Context, testing::MockTransport};

    const CLUSTER: &str = "0123456789abcdef0123456789abcdef";

    fn write_context(path: &Path, endpoints: &[&str]) {
        let context = Context {
            endpoints: endpoints.iter().map(|endpoint| (*endpoint).to_owned()).collect(),
            cluster: CLUSTER.to_owned(),
            identity: String::new(),
            namespace: None,
        };
        Config { current: None, contexts: [("dev".to_owned(), context)].into() }.write(path).unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn discovered_endpoints_are_saved_once() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("config.toml");
        write_context(&path, &["n1:7443"]);
        let advertised =
            || Ok(vec![Response::Endpoints(["n1:7443", "n2:7443", "n3:7443"].map(str::to_owned).to_vec())]);
        let client = MockTransport::new([advertised(), advertised()]).client();
        discover_endpoints(&client, &path, Some("dev")).await.unwrap();
        assert_eq!(Config::read(&path).unwrap().contexts["dev"].endpoints, ["n1:7443", "n2:7443", "n3:7443"]);

        let inode = || std::os::unix::fs::MetadataExt::ino(&std::fs::metadata(&path).unwrap());
        let before = inode();
        discover_endpoints(&client, &path, Some("dev")).await.unwrap();
        assert_eq!(inode(), before, "a rewrite would change the inode");
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_discovery_delays_only_for_the_grace_period() {
        let started = tokio::time::Instant::now();
        with_discovery(std::future::pending(), async { Ok(()) }).await.unwrap();
        assert_eq!(started.elapsed(), DISCOVERY_GRACE);
        let failed = with_discovery(std::future::pending(), async { Err(CliError::usage("a", "b", "c")) }).await;
        assert!(failed.is_err() && started.elapsed() == DISCOVERY_GRACE);
    }
}
