//! A cluster in which nothing happens costs next to nothing.

use std::{collections::BTreeMap, fs, path::Path, time::Duration};

use quorate_tests::e2e::{
    cluster::{Cluster, HOSTS, PATIENCE},
    pods, process,
    wait::{now, pass, until},
};

/// How long nothing happens.
const IDLE: Duration = Duration::from_secs(60);

/// The most resident memory of a daemon, in KiB.
const MEMORY: u64 = 60 << 10;

/// How often the threads of a daemon are woken in a second, at most: what it costs to be idle, whatever the machine.
const WAKEUPS: f64 = 150.0;

/// The most of one core that a daemon uses, on the slowest machine: one that looks for something without waiting takes all of it.
const PROCESSOR: f64 = 0.2;

#[test]
fn an_idle_cluster_writes_nothing_and_its_daemons_are_small_and_quiet() {
    let cluster = Cluster::up();
    cluster.load_images();
    cluster.apply(&(pods::deployment("web", 3) + "---" + &pods::service("web")));
    until("three ready pods", PATIENCE, || pods::ready(&cluster, "web", 3, &HOSTS));
    cluster.settle();

    let daemons = HOSTS.map(|host| cluster.daemon(host));
    let seen = || (HOSTS.map(|host| files(&cluster.data(host))), daemons.map(process::usage));
    let (begun, revision) = (now(), cluster.revision());
    let (files_before, before) = seen();
    pass(IDLE);
    let (files_after, after) = seen();
    let elapsed = begun.elapsed().as_secs_f64();

    for (index, host) in HOSTS.into_iter().enumerate() {
        let (before, after) = (before[index], after[index]);
        let share = (after.processor - before.processor).as_secs_f64() / elapsed;
        let wakeups = after.wakeups.saturating_sub(before.wakeups) as f64 / elapsed;
        let written = after.written - before.written;
        println!(
            "{host} idle for {elapsed:.0} s: {written} bytes written, {:.1} MiB resident, woken {wakeups:.0} times a second, {:.2} % of a core",
            after.memory as f64 / 1024.0,
            share * 100.0
        );
        assert_eq!(written, 0, "{host} writes nothing while nothing happens");
        assert_eq!(files_after[index], files_before[index], "the files of {host} stay as they are");
        assert!(after.memory < MEMORY, "{host}: {} KiB resident", after.memory);
        assert!(wakeups < WAKEUPS, "{host} is woken {wakeups:.0} times a second");
        assert!(share < PROCESSOR, "{host} takes {:.0} % of a core", share * 100.0);
    }
    assert_eq!(cluster.revision(), revision, "nothing is agreed on while nothing happens");
}

/// Every file below a directory, with its size and when it was changed.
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
