//! What large writes take of the memory while they wait: for a leader, and for a slow disk.

use std::{pin::pin, sync::Arc, time::Duration};

use bytes::Bytes;
use openraft::{
    async_runtime::watch::WatchReceiver as _,
    storage::{IOFlushed, RaftLogStorage as _},
};
use quorate_proto::{
    ids::{NodeId, RequestId},
    kv::txn::{Command, Document, Txn},
};
use tokio::time::{sleep, timeout};

use super::fixture::{Cluster, Kind, document, key};
use crate::{
    Memory, Trouble,
    consensus::log_store::Log,
    record::{Body, Entry, LogId},
};

#[tokio::test(start_paused = true)]
async fn what_a_command_puts_is_not_held_by_it_while_it_waits() {
    let mut cluster = Cluster::empty(Kind::Memory);
    let store = cluster.start(1).await;
    let document = Document(Bytes::from(vec![b'x'; 1 << 20]));
    let txn = Txn::new().put(key("large"), document.clone());
    let mut waiting = pin!(store.execute(Command::Apply { request: RequestId(1), txn }));
    assert!(timeout(Duration::from_millis(100), waiting.as_mut()).await.is_err(), "nobody leads");
    assert!(document.0.is_unique());
}

#[tokio::test(start_paused = true)]
async fn a_node_whose_disk_hangs_takes_in_only_a_few_large_entries() {
    let cluster = Cluster::of_three(Kind::Memory).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    cluster.memory(follower).set_trouble(Trouble { delay: Duration::from_secs(3600), ..Trouble::default() });
    let text = "x".repeat(1 << 20);
    for _ in 0..20 {
        cluster.propose(leader, Txn::new().put(key("large"), document(&text))).await.unwrap();
    }
    sleep(Duration::from_secs(1)).await;
    let [all, taken] =
        [leader, follower].map(|node| cluster.store(node).inner.metrics.borrow_watched().last_log_index.unwrap());
    assert!((taken + 15..taken + 20).contains(&all), "{taken} of {all}");
}

#[tokio::test(start_paused = true)]
async fn what_has_gathered_for_a_log_is_written_a_few_mebibytes_at_a_time() {
    let disk = Memory::new();
    let (mut log, writer) = Log::open(Arc::new(disk.clone()), None).unwrap();
    for index in 0..20 {
        let id = LogId { term: 1, node: NodeId(1), index };
        let entry = Entry { id, body: Body::Command(Bytes::from(vec![b'x'; 1 << 20])) };
        log.append([entry.restore().unwrap()], IOFlushed::noop()).await.unwrap();
    }
    let mut synced = log.synced();
    tokio::select! {
        () = writer => panic!("the writer ended"),
        written = synced.wait(19) => written.unwrap(),
    }
    assert_eq!(disk.syncs(), 5);
}
