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

use super::{RECOVERY_TIMEOUT, grammar::Fault, number_from_env, site::Site, wait_until_healthy, workload};
use crate::self_test::problems;

/// Time within which a fault that hurts must be a problem, and for which a harmless one must be none.
const REPORT_TIMEOUT: Duration = Duration::from_secs(120);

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
            (false, false) => "hurtful and reported",
            (false, true) => "hurtful and NOT reported",
            (true, false) => "harmless and REPORTED",
            (true, true) => "harmless and not reported",
        };
        let line =
            format!("{host}: {fault}: {verdict} after {}: {:?} {listed:?}", format_elapsed(started), clients.hurt);
        println!("{line}");
        *counts.entry(verdict).or_default() += 1;
        wrong.extend((clients.hurt.is_empty() != listed.is_empty()).then_some(line));
        drop(injected);
    }
    Clients::wait_until_served(&cluster, &reports);
    println!("{counts:#?}");
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// What the clients in pods and outside the cluster have got since they were last all served.
struct Clients {
    reports: PathBuf,
    /// The number of attempts of each client in a pod, and when it was first seen.
    attempts: BTreeMap<String, (usize, Instant)>,
    outside_failures: usize,
    hurt: BTreeSet<String>,
}

impl Clients {
    fn wait_until_served(cluster: &DevCluster, reports: &Path) -> Self {
        wait_until_healthy(cluster);
        wait_for("all clients to be served", RECOVERY_TIMEOUT, || {
            let logs = read_logs(reports);
            let served = logs.values().filter(|log| log.ends_with("ok\nok\n"));
            ensure(served.count() == POD_CLIENTS, format!("{logs:?}"))
        });
        for client in read_logs(reports).keys() {
            fs::write(reports.join(client), "").unwrap();
        }
        Self { reports: reports.to_owned(), attempts: BTreeMap::new(), outside_failures: 0, hurt: BTreeSet::new() }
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
        self.outside_failures += usize::from(workload::check_outside_requests().is_err());
        if self.outside_failures >= FAILURES {
            self.hurt.insert("outside".to_owned());
        }
    }
}

fn read_logs(reports: &Path) -> BTreeMap<String, String> {
    let files = fs::read_dir(reports).unwrap().map(Result::unwrap);
    files.map(|file| (file.file_name().into_string().unwrap(), fs::read_to_string(file.path()).unwrap())).collect()
}
