//! Whom this machine asks for names of others, as it changes: pods' questions go the same way.
//!
//! Whatever brings the network up writes that down, and again when the machine gets another network. A daemon that starts before that finds
//! nobody named, and after a move it would ask those of the old network for ever.
//!
//! Invariant: where nobody is named any more, those who were named last are asked on.

use std::{net::SocketAddr, path::Path, time::Duration};

use quorate_dns::Names;
use quorate_proto::error::chain;
use tokio_util::sync::CancellationToken;

use crate::peer::local_addresses;

/// Where they are written down (resolv.conf(5)).
pub(crate) const FILE: &str = "/etc/resolv.conf";

/// How often it is looked there.
const LOOK: Duration = Duration::from_secs(5);

/// Those who are named now.
#[must_use]
pub(crate) fn named(file: &Path) -> Vec<SocketAddr> {
    local_addresses::resolvers(&std::fs::read_to_string(file).unwrap_or_default())
}

/// Has others than `asked` asked as soon as they are named, until the token is cancelled.
pub(crate) async fn keep(file: &Path, mut asked: Vec<SocketAddr>, names: Names, shutdown: CancellationToken) {
    while shutdown.run_until_cancelled(tokio::time::sleep(LOOK)).await.is_some() {
        let now = named(file);
        if now.is_empty() || now == asked {
            continue;
        }
        match names.forward_to(&now) {
            Ok(()) => tracing::info!(resolvers = ?now, "names outside the cluster are asked of others from now on"),
            Err(error) => tracing::warn!(error = %chain(&error), resolvers = ?now, "names are not asked of these"),
        }
        asked = now;
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, sync::Arc};

    use quorate_dns::{Config, Limits, Settings, Transport};
    use tokio_util::task::TaskTracker;

    use super::*;
    use crate::clock::SystemRandom;

    /// Whether there is anybody to ask for names of others: every answer says so (RFC 1035, 4.1.1).
    async fn forwards(names: &Names) -> bool {
        let question = [&[0_u8, 0, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0, 7][..], b"cluster\x05local\0", &[0, 1, 0, 1]].concat();
        let answer = names.answer(&question, Transport::Tcp, ([127, 0, 0, 1], 9).into()).await.unwrap();
        answer[3] & 0x80 != 0
    }

    #[tokio::test(start_paused = true)]
    async fn a_daemon_that_started_before_the_network_asks_for_names_of_others_once_that_is_there() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("resolv.conf");
        let range = |text: &str| text.parse().unwrap();
        let (services, pods) = (range("10.213.0.0/16"), range("10.214.0.0/16"));
        let settings = Settings::new("cluster.local", services, pods, [10, 213, 0, 10].into(), "n1").unwrap();
        let config = Config {
            settings: Arc::new(settings),
            listen: Vec::new(),
            upstreams: named(&file),
            clients: Vec::new(),
            limits: Limits::default(),
        };
        let (tasks, stop) = (TaskTracker::new(), CancellationToken::new());
        let names = Names::start(config, &SystemRandom, &tasks, &stop).unwrap();
        let (watched, names_too, stopped) = (file.clone(), names.clone(), stop.clone());
        tasks.spawn(async move { keep(&watched, Vec::new(), names_too, stopped).await });
        let minute = Duration::from_secs(60);
        tokio::time::sleep(minute).await;
        assert!(!forwards(&names).await);

        fs::write(&file, "nameserver 192.168.1.1\n").unwrap();
        tokio::time::sleep(minute).await;
        assert!(forwards(&names).await);
        // The cable was pulled.
        fs::write(&file, "").unwrap();
        tokio::time::sleep(minute).await;
        assert!(forwards(&names).await);
        stop.cancel();
    }
}
