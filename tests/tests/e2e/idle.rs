//! Resource usage of an idle cluster.

use std::{collections::BTreeMap, fs, path::Path, time::Duration};

use quorate_tests::e2e::{
    cluster::{DevCluster, HOSTS, WAIT_TIMEOUT},
    pods, process,
    wait::{now, sleep_for, wait_for},
};

/// Duration of the idle period.
const IDLE_PERIOD: Duration = Duration::from_secs(60);

/// Maximum resident memory of a daemon, in KiB. The leader uses about 69 MiB with the development
/// binary. `make bench-store` measures the release binary.
const MAX_MEMORY_KIB: u64 = 80 << 10;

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

    let daemons = HOSTS.map(|host| cluster.daemon_pid(host));
    let sample = || (HOSTS.map(|host| files(&cluster.data_dir(host))), daemons.map(process::usage));
    let (started, revision) = (now(), cluster.revision());
    let (files_before, before) = sample();
    sleep_for(IDLE_PERIOD);
    let (files_after, after) = sample();
    let elapsed = started.elapsed().as_secs_f64();

    for (index, host) in HOSTS.into_iter().enumerate() {
        let (before, after) = (before[index], after[index]);
        let share = (after.cpu - before.cpu).as_secs_f64() / elapsed;
        let wakeups = after.wakeups.saturating_sub(before.wakeups) as f64 / elapsed;
        let written = after.written - before.written;
        println!(
            "{host} idle for {elapsed:.0} s: {written} bytes written, {:.1} MiB resident, {wakeups:.0} wakeups per \
             second, {:.2} % of a core",
            after.memory as f64 / 1024.0,
            share * 100.0
        );
        assert_eq!(written, 0, "{host} must not write while idle");
        assert_eq!(files_after[index], files_before[index], "the files of {host} must not change");
        assert!(after.memory < MAX_MEMORY_KIB, "{host}: {} KiB resident", after.memory);
        assert!(wakeups < MAX_WAKEUPS_PER_SECOND, "{host} has {wakeups:.0} wakeups per second");
        assert!(share < MAX_CPU_SHARE, "{host} uses {:.0} % of a core", share * 100.0);
    }
    assert_eq!(cluster.revision(), revision, "an idle cluster must not commit anything");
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
