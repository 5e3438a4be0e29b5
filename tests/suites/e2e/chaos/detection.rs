//! Draws lasting faults, and compares what the clients get with what `quorate problems` lists.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use quorate_tests::e2e::{
    cluster::{DevCluster, HOSTS},
    wait::{ensure, format_elapsed, now, sleep_for, wait_for},
};
use rand::{SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};

use super::{RECOVERY_TIMEOUT, grammar::Fault, number_from_env, site::Site, store, wait_until_healthy, workload};
use crate::self_test::problems;

/// Time within which a fault that hurts must be a problem, and for which a harmless one must be none.
const REPORT_TIMEOUT: Duration = Duration::from_secs(180);

/// One reported fault in this many must still be a problem after [`LASTING`], by when pods have been evicted.
const LASTING_INTERVAL: usize = 5;
const LASTING: Duration = Duration::from_secs(600);

const REPORTED: &str = "hurtful and reported";

/// A client is hurt if it fails this often, or makes no attempt for [`STALL`].
const FAILURES: usize = 3;
const STALL: Duration = Duration::from_secs(40);

/// The five of `clients.yaml`, on each host.
const POD_CLIENTS: usize = 5 * HOSTS.len();

/// Draws `FAULTS` faults, which `SEED` selects.
#[test]
#[ignore = "`make chaos` runs it"]
fn faults_become_problems_if_they_hurt_a_client() {
    let mut random = StdRng::seed_from_u64(number_from_env("SEED", 1));
    let cluster = DevCluster::on_native().with_three_hosts();
    let site = Site::prepare(&cluster);
    workload::deploy(&cluster);
    store::deploy(&cluster);
    let reports = cluster.directory().join("reports");
    fs::create_dir(&reports).unwrap();
    cluster.apply(&include_str!("clients.yaml").replace("REPORTS", reports.to_str().unwrap()));

    let mut counts = BTreeMap::<&str, usize>::new();
    let mut wrong = Vec::new();
    for _ in 0..number_from_env("FAULTS", 10) {
        let (host, fault) = (*HOSTS.choose(&mut random).unwrap(), Fault::draw(&mut random));
        let mut clients = Clients::wait_until_served(&cluster, &reports);
        let injected = site.inject(host, &fault);
        let started = now();
        let mut listed = BTreeSet::new();
        while started.elapsed() < REPORT_TIMEOUT && (clients.hurt.is_empty() || listed.is_empty()) {
            clients.observe();
            // The node that is asked may be the faulty one, and not respond.
            listed.extend(problems(&cluster).into_iter().flat_map(BTreeMap::into_keys));
            sleep_for(Duration::from_secs(2));
        }
        let verdict = match (clients.hurt.is_empty(), listed.is_empty()) {
            (false, false) => REPORTED,
            (false, true) => "hurtful and NOT reported",
            (true, false) => "harmless and REPORTED",
            (true, true) => "harmless and not reported",
        };
        let line =
            format!("{host}: {fault}: {verdict} after {}: {:?} {listed:?}", format_elapsed(started), clients.hurt);
        println!("{line}");
        *counts.entry(verdict).or_default() += 1;
        wrong.extend((clients.hurt.is_empty() != listed.is_empty()).then_some(line));
        if verdict == REPORTED && counts[REPORTED].is_multiple_of(LASTING_INTERVAL) {
            let is_explained = is_explained_later(&cluster, &reports, started);
            println!(
                "  after {}: {}",
                format_elapsed(started),
                if is_explained { "still right" } else { "NOT reported" }
            );
            wrong.extend((!is_explained).then(|| format!("{host}: {fault}: no longer reported")));
        }
        drop(injected);
    }
    Clients::wait_until_served(&cluster, &reports);
    println!("{counts:#?}");
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// Returns whether a fault is still a problem after [`LASTING`], or no longer hurts by then.
fn is_explained_later(cluster: &DevCluster, reports: &Path, started: Instant) -> bool {
    let mut clients = Clients::begin(reports);
    while started.elapsed() < LASTING {
        if started.elapsed() < LASTING.saturating_sub(2 * STALL) {
            clients = Clients::begin(reports);
        }
        clients.observe();
        sleep_for(Duration::from_secs(2));
    }
    let listed = wait_for("a list of problems", REPORT_TIMEOUT, || problems(cluster));
    clients.hurt.is_empty() || !listed.is_empty()
}

/// What the clients in pods and outside the cluster have got since they were last all served.
struct Clients {
    reports: PathBuf,
    /// The number of attempts of each client in a pod, and when it was first seen.
    attempts: BTreeMap<String, (usize, Instant)>,
    outside_failures: BTreeMap<&'static str, usize>,
    hurt: BTreeSet<String>,
}

impl Clients {
    fn wait_until_served(cluster: &DevCluster, reports: &Path) -> Self {
        wait_for("all clients to be served", RECOVERY_TIMEOUT, || {
            let logs = read_logs(reports);
            let served = logs.values().filter(|log| log.ends_with("ok\nok\n"));
            ensure(served.count() == POD_CLIENTS, format!("{logs:?}"))?;
            store::check_domain().and(store::check_port())
        });
        // The problems of the previous fault end only after its clients are served.
        wait_until_healthy(cluster);
        Self::begin(reports)
    }

    /// Forgets the attempts so far.
    fn begin(reports: &Path) -> Self {
        for client in read_logs(reports).keys() {
            fs::write(reports.join(client), "").unwrap();
        }
        Self {
            reports: reports.to_owned(),
            attempts: BTreeMap::new(),
            outside_failures: BTreeMap::new(),
            hurt: BTreeSet::new(),
        }
    }

    fn observe(&mut self) {
        for (client, log) in read_logs(&self.reports) {
            let attempts = log.lines().count();
            let seen = self.attempts.entry(client.clone()).or_insert((attempts, now()));
            if seen.0 != attempts {
                *seen = (attempts, now());
            }
            if log.matches("failed").count() >= FAILURES || seen.1.elapsed() >= STALL {
                self.hurt.insert(client);
            }
        }
        let results = [
            ("outside", workload::check_outside_requests()),
            ("domain", store::check_domain()),
            ("port", store::check_port()),
        ];
        for (client, result) in results {
            let failures = self.outside_failures.entry(client).or_default();
            *failures += usize::from(result.is_err());
            if *failures >= FAILURES {
                self.hurt.insert(client.to_owned());
            }
        }
    }
}

fn read_logs(reports: &Path) -> BTreeMap<String, String> {
    let files = fs::read_dir(reports).unwrap().map(Result::unwrap);
    files.map(|file| (file.file_name().into_string().unwrap(), fs::read_to_string(file.path()).unwrap())).collect()
}
