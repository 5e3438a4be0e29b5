//! PostgreSQL on a claim, and a client that records which of its commits were acknowledged.

use std::{
    collections::BTreeSet,
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use parking_lot::Mutex;
use quorate_tests::e2e::{
    cluster::{DevCluster, WAIT_TIMEOUT},
    output::CommandOutput,
    wait::{ensure, sleep_for, wait_for},
};

/// The claim with the tables. The write-ahead log has a claim of its own, so the database recovers
/// only if both are from one point in time.
pub(super) const CLAIM: &str = "data-db-0";
pub(super) const LOG_CLAIM: &str = "wal-db-0";

const DATABASE: &str = "
apiVersion: v1
kind: Service
metadata: {name: db}
spec: {type: NodePort, selector: {app: db}, ports: [{port: 5432, nodePort: 30432}]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  serviceName: db
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      containers:
        - name: db
          image: guestbook/postgres:1
          env: [{name: PGDATA, value: /data/db}]
          command:
            - sh
            - -ec
            - |
              if [ ! -e $PGDATA/PG_VERSION ]; then
                initdb --auth trust --data-checksums --waldir /wal/db --wal-segsize 4
                echo 'host all all all trust' >>$PGDATA/pg_hba.conf
                busybox sync $PGDATA/pg_hba.conf
              fi
              exec postgres -h '*' -k /tmp -c jit=off -c shared_buffers=16MB
          lifecycle: {preStop: {exec: {command: [sh, -c, kill -INT 1]}}}
          volumeMounts: [{name: data, mountPath: /data}, {name: wal, mountPath: /wal}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
    - metadata: {name: wal}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
";

const SCHEMA: &str = "create extension if not exists amcheck; \
    create table if not exists ledger (id bigint primary key, filler text default repeat(md5(random()::text), 30))";

/// Builds a client's command that connects through the node port of a host.
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn client(program: &str, host: u64) -> Command {
    let mut command = Command::new("timeout");
    command.args(["60", "sh", "-c", "exec /usr/lib/postgresql/*/bin/\"$0\" \"$@\"", program]);
    command.env("PGHOST", format!("10.99.0.{host}")).env("PGPORT", "30432").env("PGUSER", "postgres");
    command.env("PGDATABASE", "postgres").env("PGCONNECT_TIMEOUT", "2");
    command
}

fn query(host: u64, sql: &str) -> Result<String, String> {
    // Keepalives end the connection to a host that has lost power.
    let connection = "keepalives_idle=1 keepalives_interval=1 keepalives_count=3 tcp_user_timeout=4000";
    let output = CommandOutput::capture(client("psql", host).args(["-XAtc", sql, connection]), b"");
    ensure(output.code == Some(0), output.to_string())?;
    Ok(output.stdout)
}

/// Commits rows with ascending IDs until it is dropped.
pub(super) struct Ledger {
    acknowledged: Arc<Mutex<BTreeSet<u64>>>,
    is_stopped: Arc<AtomicBool>,
    writer: Option<JoinHandle<()>>,
}

impl Ledger {
    /// Deploys the database, whose image must be loaded, and starts to write.
    pub(super) fn start(cluster: &DevCluster) -> Self {
        cluster.apply(DATABASE);
        wait_for("the database", WAIT_TIMEOUT * 2, || query(1, SCHEMA));
        let mut ledger = Self { acknowledged: Arc::default(), is_stopped: Arc::default(), writer: None };
        let (acknowledged, is_stopped) = (Arc::clone(&ledger.acknowledged), Arc::clone(&ledger.is_stopped));
        ledger.writer = Some(thread::spawn(move || {
            for id in (1..).take_while(|_| !is_stopped.load(Ordering::Relaxed)) {
                if query(id % 3 + 1, &format!("insert into ledger values ({id})")).is_ok() {
                    acknowledged.lock().insert(id);
                }
                // Other tests need the cores too.
                sleep_for(Duration::from_millis(50));
            }
        }));
        ledger.wait_for_commits();
        ledger
    }

    pub(super) fn acknowledged(&self) -> BTreeSet<u64> {
        self.acknowledged.lock().clone()
    }

    /// Waits until the database acknowledges further commits.
    pub(super) fn wait_for_commits(&self) {
        let expected = self.acknowledged().len() + 5;
        wait_for("new commits", WAIT_TIMEOUT * 2, || ensure(self.acknowledged().len() >= expected, "none"));
    }

    /// Checks that the database is intact, accepts commits and has all that it acknowledged.
    pub(super) fn check(&self) {
        self.wait_for_commits();
        let expected = self.acknowledged();
        let stored = intact_rows();
        assert_eq!(expected.difference(&stored).collect::<Vec<_>>(), [&0; 0], "acknowledged commits are lost");
    }

    /// Stops writing, and returns all acknowledged commits.
    pub(super) fn finish(mut self) -> BTreeSet<u64> {
        self.is_stopped.store(true, Ordering::Relaxed);
        self.writer.take().unwrap().join().unwrap();
        self.acknowledged()
    }
}

impl Drop for Ledger {
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }
}

/// Returns the IDs in the database, after `pg_amcheck` has verified its tables and indexes.
pub(super) fn intact_rows() -> BTreeSet<u64> {
    let rows = wait_for("the database", WAIT_TIMEOUT * 2, || query(1, "select id from ledger"));
    let _ = CommandOutput::capture(client("pg_amcheck", 1).arg("--heapallindexed"), b"").expect_success();
    rows.lines().map(|id| id.parse().unwrap()).collect()
}

/// Checks that the database is at one point in time, which is after the commits in `before`.
pub(super) fn check_restored(before: &BTreeSet<u64>, all: &BTreeSet<u64>) {
    let stored = intact_rows();
    let last = *stored.last().unwrap();
    assert!(last >= *before.last().unwrap(), "commits from before the backup are lost");
    assert!(last < *all.last().unwrap(), "commits from after the backup are still there");
    assert_eq!(all.range(..=last).find(|id| !stored.contains(id)), None, "the backup has a gap");
}
