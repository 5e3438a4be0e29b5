//! Tracks the host's upstream DNS servers in `resolv.conf`, which also serve the pods' external
//! queries.
//!
//! The network manager writes the file when the network comes up and whenever it changes. Without
//! polling, a daemon that started earlier would have no upstream servers, and one that moved would
//! query the old ones forever.
//!
//! Invariant: if the file lists no servers, the previous ones stay in use.

use std::{net::SocketAddr, path::Path, time::Duration};

use quorate_dns::Responder;
use tokio_util::sync::CancellationToken;

use crate::{peer::local_addresses, task::Periodic};

/// Path of resolv.conf(5).
pub(crate) const RESOLV_CONF: &str = "/etc/resolv.conf";

/// Interval between reads of the file.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Returns the nameservers that the file currently lists.
#[must_use]
pub(crate) fn read_nameservers(file: &Path) -> Vec<SocketAddr> {
    local_addresses::resolvers(&std::fs::read_to_string(file).unwrap_or_default())
}

/// Polls `file` and updates the DNS forwarder when the nameservers differ from `current`. Runs
/// until `shutdown` is cancelled.
pub(crate) async fn run(file: &Path, mut current: Vec<SocketAddr>, names: Responder, shutdown: CancellationToken) {
    let mut passes = Periodic::delayed(POLL_INTERVAL, &shutdown);
    while passes.next_pass().await {
        let now = read_nameservers(file);
        if now.is_empty() || now == current {
            continue;
        }
        names.set_upstreams(&now);
        tracing::info!(resolvers = ?now, "upstream DNS servers changed");
        current = now;
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, sync::Arc};

    use quorate_dns::{Config, Limits, Settings, Transport};
    use tokio_util::task::TaskTracker;

    use super::*;
    use crate::clock::SystemRandom;

    /// Returns whether an upstream server is configured, from the RA bit of a response (RFC 1035,
    /// 4.1.1).
    async fn forwards(names: &Responder) -> bool {
        let query = [&[0_u8, 0, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0, 7][..], b"cluster\x05local\0", &[0, 1, 0, 1]].concat();
        let response = names.handle_message(&query, Transport::Tcp, ([127, 0, 0, 1], 9).into()).await.unwrap();
        response[3] & 0x80 != 0
    }

    #[tokio::test(start_paused = true)]
    async fn forwarding_starts_once_nameservers_appear() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("resolv.conf");
        let range = |text: &str| text.parse().unwrap();
        let (services, pods) = (range("10.213.0.0/16"), range("10.214.0.0/16"));
        let settings = Settings::new("cluster.local", services, pods, [10, 213, 0, 10].into(), "n1").unwrap();
        let config = Config {
            settings: Arc::new(settings),
            listen: Vec::new(),
            upstreams: read_nameservers(&file),
            clients: Vec::new(),
            limits: Limits::default(),
        };
        let (tasks, stop) = (TaskTracker::new(), CancellationToken::new());
        let names = quorate_dns::server::start(config, &SystemRandom, &tasks, &stop).unwrap();
        let (watched, names_too, stopped) = (file.clone(), names.clone(), stop.clone());
        tasks.spawn(async move { run(&watched, Vec::new(), names_too, stopped).await });
        let minute = Duration::from_secs(60);
        tokio::time::sleep(minute).await;
        assert!(!forwards(&names).await);

        fs::write(&file, "nameserver 192.168.1.1\n").unwrap();
        tokio::time::sleep(minute).await;
        assert!(forwards(&names).await);
        // The network goes down.
        fs::write(&file, "").unwrap();
        tokio::time::sleep(minute).await;
        assert!(forwards(&names).await);
        stop.cancel();
    }
}
