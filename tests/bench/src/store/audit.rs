//! Kills everything under load, starts it again, and looks for every write that was acknowledged.
//!
//! Invariant: every write has a key of its own, so that none that is lost is hidden by a later one.

use std::{collections::BTreeSet, time::Duration};

use quorate_tests::stores::{Failure, cluster::Cluster, session::key};
use tokio::time::sleep;
use tokio_util::task::TaskTracker;

use crate::{
    cluster::Both,
    report::{Limit, Pairs, Report},
    tell,
};

const CLIENTS: u64 = 64;
const CONNECTIONS: usize = 8;

/// No client writes so often.
const MOST: u64 = 1_000_000;

/// How all keys of [`own`] begin.
const PREFIX: &str = "/kv/audit/_/";

/// How long clients write before everything is killed.
const LOAD: Duration = Duration::from_secs(3);

/// Audits both sides.
pub(crate) async fn both(both: &mut Both, report: &mut Report) -> Result<(), Failure> {
    let mut lost = Pairs::default();
    let [ours, etcd] = [audit(&mut both.ours).await?, audit(&mut both.etcd).await?];
    lost.push(ours, etcd);
    report.add("killed under load", "acknowledged writes lost", &lost, Limit::OursAtMost(0.0));
    Ok(())
}

/// The key of a client's write, which is also its value.
fn own(client: u64, number: u64) -> String {
    key("audit", client * MOST + number)
}

async fn audit(cluster: &mut Cluster) -> Result<f64, Failure> {
    cluster.ready().await?;
    let sessions = cluster.sessions(&[0, 1, 2], CONNECTIONS).await?;
    let tasks = TaskTracker::new();
    let mut clients = Vec::new();
    for (client, session) in (0..CLIENTS).zip(sessions.iter().cycle()) {
        let session = session.clone();
        clients.push(tasks.spawn(async move {
            let mut acknowledged = 0_u64;
            loop {
                let key = own(client, acknowledged);
                // It ends with the first write that is not acknowledged: its outcome is not known.
                if session.put(&key, key.as_bytes()).await.is_err() {
                    return acknowledged;
                }
                acknowledged += 1;
            }
        }));
    }
    sleep(LOAD).await;
    cluster.kill_all()?;
    drop(sessions);
    let mut acknowledged = Vec::new();
    for client in clients {
        acknowledged.push(client.await?);
    }
    (0..3).try_for_each(|node| cluster.restart(node))?;
    cluster.ready().await?;
    let rows = cluster.session(0).await?.rows(PREFIX, false, None).await?.rows;
    let sound = rows.iter().filter(|(key, now)| now.document.0 == key.as_str().as_bytes());
    let found: BTreeSet<&str> = sound.map(|(key, _)| key.as_str()).collect();
    let (mut lost, mut all) = (0_u32, 0);
    for (client, count) in (0..CLIENTS).zip(acknowledged) {
        all += count;
        for number in 0..count {
            lost += u32::from(!found.contains(own(client, number).as_str()));
        }
    }
    tell(&format!("   {}  {all} acknowledged, {lost} lost", cluster.name()));
    Ok(f64::from(lost))
}
