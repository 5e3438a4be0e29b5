//! The summary of `quorate status`: applications, their addresses, backups, standbys and free space.
//!
//! A part that the user may not read is left out. One that fails or is late says so, and delays no other.

use std::time::Duration;

use quorate_client::session::{Filter, Session};
use quorate_objects::{
    kinds::{INGRESSES, NODES},
    object::Object,
};
use quorate_proto::{
    clock::Timestamp,
    error::{ApiError, Reason},
    rpc::volume::TargetStatus,
};
use quorate_storage::volume_space;
use tokio::time::timeout;

use crate::{
    address,
    volume::{format, standby, target},
};

/// Longest wait for a part. Without a quorum, some never arrive.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum number of nodes whose free space is shown.
const MAX_NODES: usize = 5;

/// The lines of each part.
pub(super) struct Summary {
    pub(super) applications: Vec<String>,
    pub(super) addresses: Vec<String>,
    pub(super) backups: Vec<String>,
    pub(super) standbys: Vec<String>,
    pub(super) free_space: Vec<String>,
}

impl Summary {
    pub(super) async fn fetch(
        session: &Session<'_>,
        applications: impl AsyncFnOnce(&Session<'_>) -> Result<Vec<String>, ApiError>,
    ) -> Self {
        let backups =
            async { Ok(vec![describe_backups(target::current(session).await?.as_ref(), session.clock.wall())]) };
        let free_space = async {
            let nodes = session.list(&NODES, &Filter { stale: true, ..Filter::default() }).await?;
            Ok(Vec::from_iter(describe_space(&nodes)))
        };
        let standbys = async {
            let listed = standby::list_if_known(&session.client, None).await?;
            Ok(listed.iter().map(|it| format!("{}: {it}", standby::subject(it))).collect())
        };
        let addresses = async {
            let ingresses = session.list(&INGRESSES, &Filter { stale: true, ..Filter::everywhere() }).await?;
            address::advise_on_domains(session, &ingresses).await
        };
        let (applications, addresses, backups, standbys, free_space) = tokio::join!(
            lines(applications(session)),
            lines(addresses),
            lines(backups),
            lines(standbys),
            lines(free_space)
        );
        Self { applications, addresses, backups, standbys, free_space }
    }
}

async fn lines(part: impl Future<Output = Result<Vec<String>, ApiError>>) -> Vec<String> {
    match timeout(TIMEOUT, Box::pin(part)).await {
        Ok(Ok(lines)) => lines,
        Ok(Err(error)) if error.reason == Reason::Forbidden => Vec::new(),
        Ok(Err(error)) => vec![format!("unknown: {}", error.because)],
        Err(_) => vec!["unknown: the answer did not arrive in time".to_owned()],
    }
}

fn describe_backups(target: Option<&TargetStatus>, now: Timestamp) -> String {
    let Some(target) = target else { return "none, so nothing is backed up; run `quorate backup setup`".to_owned() };
    let mut line = match target.last_site_backup {
        Some(time) => format!("the last was {} ago, to {}", format::age(time, now), target.location),
        None => format!("none yet in {}", target.location),
    };
    if target.site_backup_error.is_some() {
        line.push_str("; the latest attempt has failed");
    }
    if target.schedule.is_none() {
        line.push_str("; the schedule is off");
    }
    line
}

/// Lists the fullest nodes first.
fn describe_space(nodes: &[Object]) -> Option<String> {
    let mut free: Vec<(u64, &str)> =
        nodes.iter().filter_map(|node| Some((volume_space::free_bytes(node)?, node.name()))).collect();
    free.sort_unstable();
    let mut parts: Vec<String> =
        free.iter().take(MAX_NODES).map(|(bytes, name)| format!("{} on {name}", format::size(*bytes))).collect();
    if free.len() > MAX_NODES {
        parts.push("and no less on the others".to_owned());
    }
    (!parts.is_empty()).then(|| parts.join(", "))
}
