//! Resource usage of an idle cluster.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
    time::{Duration, Instant},
};

use quorate_tests::e2e::{
    cluster::{DevCluster, HOSTS, WAIT_TIMEOUT},
    pods,
    process::{self, Usage},
    wait::{ensure, now, sleep_for, wait_for},
};

/// Duration of the idle period.
const IDLE_PERIOD: Duration = Duration::from_secs(60);

/// Time within which an idle period must begin. Other tests load the machine, and the leader logs
/// a heartbeat that is late as a result. A write that recurs every minute interrupts every period.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);

const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);

/// Maximum anonymous memory of a daemon, in KiB. The leader uses about 14 MiB. The mapped code is
/// left out, because its size depends on the build profile. `make bench-store` includes it, for the
/// release binary.
const MAX_ANONYMOUS_MEMORY_KIB: u64 = 24 << 10;

/// Maximum thread wakeups per second of a daemon. This measures the idle cost independently of the
/// machine.
const MAX_WAKEUPS_PER_SECOND: f64 = 150.0;

/// Maximum fraction of a core that a daemon may use, even on a slow machine. A busy loop would use
/// a whole core.
const MAX_CPU_SHARE: f64 = 0.2;

#[test]
fn idle_cluster_writes_nothing_and_uses_few_resources() {
    let cluster = DevCluster::up();
    cluster.load_images();
    cluster.apply(&(pods::deployment("web", 3) + "---" + &pods::service("web")));
    wait_for("three ready pods", WAIT_TIMEOUT, || pods::ready(&cluster, "web", 3, &HOSTS));
    cluster.settle();

    let IdlePeriod { before, after } = wait_for("a minute without writes", IDLE_TIMEOUT, || {
        observe_idle_period(&cluster).inspect_err(|write| println!("restarting the idle period: {write}"))
    });

    for (before, after) in before.iter().zip(&after) {
        let (host, elapsed) = (after.host, (after.at - before.at).as_secs_f64());
        let (before, after) = (before.usage, after.usage);
        let share = (after.cpu - before.cpu).as_secs_f64() / elapsed;
        let wakeups = after.wakeups.saturating_sub(before.wakeups) as f64 / elapsed;
        println!(
            "{host} idle for {elapsed:.0} s: {:.1} MiB anonymous, {wakeups:.0} wakeups per second, {:.2} % of a core",
            after.anonymous_memory as f64 / 1024.0,
            share * 100.0
        );
        assert!(after.anonymous_memory < MAX_ANONYMOUS_MEMORY_KIB, "{host} uses {} KiB", after.anonymous_memory);
        assert!(wakeups < MAX_WAKEUPS_PER_SECOND, "{host} has {wakeups:.0} wakeups per second");
        assert!(share < MAX_CPU_SHARE, "{host} uses {:.0} % of a core", share * 100.0);
    }
}

/// Samples of every daemon at both ends of an [`IDLE_PERIOD`] without writes.
struct IdlePeriod {
    before: [Sample; 3],
    after: [Sample; 3],
}

/// Observes the daemons for an [`IDLE_PERIOD`], or describes the first write.
///
/// # Panics
/// If the store was written without an election. A loaded machine explains a log line or an
/// election, but nothing else.
fn observe_idle_period(cluster: &DevCluster) -> Result<IdlePeriod, String> {
    let daemons = HOSTS.map(|host| (host, cluster.daemon_pid(host)));
    let sample = || daemons.map(|(host, pid)| Sample::take(cluster, host, pid));
    let first_position = StorePosition::read(cluster)?;
    let before = sample();
    let started = now();
    loop {
        sleep_for(SAMPLE_INTERVAL);
        let is_over = started.elapsed() >= IDLE_PERIOD;
        let after = sample();
        let writes = after.iter().zip(&before).try_for_each(|(after, before)| after.check_no_writes_since(before));
        if writes.is_ok() && !is_over {
            continue;
        }
        let position = StorePosition::read(cluster)?;
        if position.term != first_position.term {
            // The new leader's own writes must not count against the next period.
            cluster.settle();
            return Err(format!("an election took place: {writes:?}"));
        }
        assert_eq!(position.revision, first_position.revision, "the idle cluster wrote to the store: {writes:?}");
        return writes.map(|()| IdlePeriod { before, after });
    }
}

/// How far the store has advanced.
struct StorePosition {
    revision: u64,
    term: u64,
}

impl StorePosition {
    fn read(cluster: &DevCluster) -> Result<Self, String> {
        let status = cluster.json("status")?;
        Ok(Self { revision: status["revision"].as_u64().unwrap(), term: status["term"].as_u64().unwrap() })
    }
}

/// The state of one daemon.
struct Sample {
    host: &'static str,
    at: Instant,
    usage: Usage,
    files: BTreeMap<String, String>,
    log: String,
}

impl Sample {
    fn take(cluster: &DevCluster, host: &'static str, pid: i32) -> Self {
        let (data, usage) = (cluster.data_dir(host), process::usage(pid));
        let log = fs::read_to_string(data.with_file_name("daemon.log")).unwrap();
        Self { host, at: now(), usage, files: files(&data), log }
    }

    fn check_no_writes_since(&self, before: &Self) -> Result<(), String> {
        let (written, logged) = (self.usage.written - before.usage.written, &self.log[before.log.len()..]);
        let paths = self.files.keys().chain(before.files.keys());
        let changed: BTreeSet<_> = paths.filter(|path| self.files.get(*path) != before.files.get(*path)).collect();
        ensure(
            written == 0 && changed.is_empty() && logged.is_empty(),
            format!("{} wrote {written} bytes, changed the files {changed:?} and logged {logged:?}", self.host),
        )
    }
}

/// Lists every file under a directory with its size and modification time.
fn files(directory: &Path) -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        let metadata = fs::symlink_metadata(&path).unwrap();
        if metadata.is_dir() {
            found.extend(files(&path));
        } else {
            found.insert(path.display().to_string(), format!("{} bytes, {:?}", metadata.len(), metadata.modified()));
        }
    }
    found
}
