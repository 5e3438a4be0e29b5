//! Clients that write to the volume and to the store during the faults, and remember each write that
//! was acknowledged.

use std::{
    collections::BTreeSet,
    fmt,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use parking_lot::Mutex;
use quorate_tests::e2e::{
    cluster::{DevCluster, WAIT_TIMEOUT},
    wait::{ensure, sleep_for, wait_for},
};

use super::workload::{LEDGER, exchange, list_records};

/// Pause between two writes of one client.
const WRITE_INTERVAL: Duration = Duration::from_millis(300);

/// The start of every key, and of every record.
const PREFIX: &str = "/kv/chaos/_/";

/// Stops the clients, also when the test fails.
pub(super) struct StopOnDrop<'a>(pub &'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// The writes that were acknowledged.
#[derive(Default)]
pub(super) struct Acknowledged {
    /// Lines on the ledger's volume.
    records: Mutex<Vec<String>>,
    /// Keys in the store.
    keys: Mutex<Vec<String>>,
}

impl Acknowledged {
    pub(super) fn write_to_volume(&self, is_stopped: &AtomicBool) {
        let write = |record: &str| exchange(LEDGER, &format!("{record}\n")).is_ok_and(|answer| answer == "stored\n");
        write_until_stopped(&self.records, is_stopped, write);
    }

    pub(super) fn write_to_store(&self, cluster: &DevCluster, is_stopped: &AtomicBool) {
        let write = |key: &str| cluster.run(&format!("kv put {key} value --request-timeout 5s")).code == Some(0);
        write_until_stopped(&self.keys, is_stopped, write);
    }

    /// Waits until each client has had another write acknowledged.
    pub(super) fn wait_for_new_writes(&self) {
        for (target, writes) in [("the volume", &self.records), ("the store", &self.keys)] {
            let before = writes.lock().len();
            wait_for(&format!("a write to {target}"), WAIT_TIMEOUT, || {
                ensure(writes.lock().len() > before, "none was acknowledged")
            });
        }
    }

    pub(super) fn assert_nothing_is_lost(&self, cluster: &DevCluster) {
        // The expectations are copied first, because the clients keep writing.
        let records = self.records.lock().clone();
        assert_all_listed("the volume", &records, &wait_for("the ledger's records", WAIT_TIMEOUT, list_records));

        let keys = self.keys.lock().clone();
        let listing = wait_for("the store's keys", WAIT_TIMEOUT, || {
            let output = cluster.run(&format!("kv get {PREFIX} --prefix --keys-only"));
            ensure(output.code == Some(0), output.to_string()).map(|()| output.stdout)
        });
        assert_all_listed("the store", &keys, &listing);
    }
}

impl fmt::Display for Acknowledged {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let records = self.records.lock().len();
        let keys = self.keys.lock().len();
        write!(formatter, "{records} writes to the volume and {keys} to the store")
    }
}

fn write_until_stopped(acknowledged: &Mutex<Vec<String>>, is_stopped: &AtomicBool, write: impl Fn(&str) -> bool) {
    let mut number = 0_u64;
    while !is_stopped.load(Ordering::Relaxed) {
        number += 1;
        let name = format!("{PREFIX}{number:08}");
        if write(&name) {
            acknowledged.lock().push(name);
        }
        sleep_for(WRITE_INTERVAL);
    }
}

fn assert_all_listed(target: &str, acknowledged: &[String], listing: &str) {
    // A power cut can leave zeros where a record that was not acknowledged would have been.
    let listed: BTreeSet<_> = listing.split(['\n', '\0']).collect();
    let lost: Vec<_> = acknowledged.iter().filter(|name| !listed.contains(name.as_str())).collect();
    assert!(lost.is_empty(), "{target} lost acknowledged writes: {lost:?}");
}
