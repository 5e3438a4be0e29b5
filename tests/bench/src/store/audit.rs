//! Durability audit: kills all nodes under load, restarts them, and checks every acknowledged
//! write.
//!
//! Each write uses a unique key, so that a later write cannot mask a lost one.

use std::{collections::BTreeSet, time::Duration};

use quorate_tests::{
    error::BoxError,
    stores::{cluster::StoreCluster, session::key},
};
use tokio::time::sleep;
use tokio_util::task::TaskTracker;

use crate::{
    cluster::ClusterPair,
    print_progress,
    report::{Pairs, Report, Target},
};

const CLIENTS: u64 = 64;
const CONNECTIONS: usize = 8;

/// Upper bound on the number of writes per client.
const MAX_WRITES_PER_CLIENT: u64 = 1_000_000;

/// The prefix of all keys from [`write_key`].
const PREFIX: &str = "/kv/audit/_/";

/// Time under load before the nodes are killed.
const LOAD_DURATION: Duration = Duration::from_secs(3);

/// Audits both clusters.
pub(crate) async fn audit_both(clusters: &mut ClusterPair, report: &mut Report) -> Result<(), BoxError> {
    let mut lost = Pairs::default();
    let [ours, etcd] = [audit(&mut clusters.ours).await?, audit(&mut clusters.etcd).await?];
    lost.push(ours, etcd);
    report.add("killed under load", "acknowledged writes lost", &lost, Target::OursAtMost(0.0));
    Ok(())
}

/// Returns the key of a client's write, which is also its value.
fn write_key(client: u64, number: u64) -> String {
    key("audit", client * MAX_WRITES_PER_CLIENT + number)
}

async fn audit(cluster: &mut StoreCluster) -> Result<f64, BoxError> {
    cluster.wait_until_ready().await?;
    let sessions = cluster.sessions(&[0, 1, 2], CONNECTIONS).await?;
    let tasks = TaskTracker::new();
    let mut clients = Vec::new();
    for (client, session) in (0..CLIENTS).zip(sessions.iter().cycle()) {
        let session = session.clone();
        clients.push(tasks.spawn(async move {
            let mut acknowledged = 0_u64;
            loop {
                let key = write_key(client, acknowledged);
                // Stop at the first unacknowledged write, whose outcome is unknown.
                if session.put(&key, key.as_bytes()).await.is_err() {
                    return acknowledged;
                }
                acknowledged += 1;
            }
        }));
    }
    sleep(LOAD_DURATION).await;
    cluster.kill_all()?;
    drop(sessions);
    let mut acknowledged = Vec::new();
    for client in clients {
        acknowledged.push(client.await?);
    }
    (0..3).try_for_each(|node| cluster.restart(node))?;
    cluster.wait_until_ready().await?;
    let rows = cluster.session(0).await?.rows(PREFIX, false, None).await?.rows;
    let intact = rows.iter().filter(|(key, now)| now.document.0 == key.as_str().as_bytes());
    let found: BTreeSet<&str> = intact.map(|(key, _)| key.as_str()).collect();
    let (mut lost, mut all) = (0_u32, 0);
    for (client, count) in (0..CLIENTS).zip(acknowledged) {
        all += count;
        for number in 0..count {
            lost += u32::from(!found.contains(write_key(client, number).as_str()));
        }
    }
    print_progress(&format!("   {}  {all} acknowledged, {lost} lost", cluster.name()));
    Ok(f64::from(lost))
}
