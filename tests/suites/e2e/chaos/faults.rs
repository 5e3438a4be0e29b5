//! The faults of a site. Each injection returns when the world is back to normal.

use std::{fs, time::Duration};

use quorate_tests::{
    e2e::{
        cluster::{DevCluster, HOSTS},
        wait::{ensure, sleep_for, wait_for},
    },
    packages::{self, Behavior, TestPackage},
};
use rand::{RngExt as _, rngs::StdRng, seq::IndexedRandom as _};

use super::{RECOVERY_TIMEOUT, oracle::Oracle, workload};

/// Every node verifies and unpacks a large program, and may lose its power meanwhile.
const UPGRADE_TIMEOUT: Duration = Duration::from_secs(900);

/// Offsets for `quorate dev clock`.
const WRONG_CLOCKS: [&str; 5] = ["1970", "+365d", "+200d", "-200d", "+3h"];

/// What administrators and other programs do to a host.
const HOST_CHANGES: [&str; 7] = [
    "nft flush ruleset",
    "iptables -w -F",
    "iptables -w -t nat -F",
    "nft delete table ip quorate",
    "ip route flush proto 81",
    "ip link set quoratetun down",
    "sysctl -w net.ipv4.ip_forward=0",
];

#[derive(Debug, Clone, Copy)]
pub(super) enum FaultKind {
    /// One or two hosts lose their power, sometimes again while they boot.
    PowerCut,
    /// All hosts lose their power at the same instant.
    Blackout,
    /// One host's clock jumps, or it boots with a wrong one.
    WrongClock,
    /// All hosts lose their power and boot in 1970.
    BlackoutWithoutClocks,
    /// The firewall rules of every host are flushed.
    FlushedRules,
    /// A rule, a route, a link or a setting changes on one host.
    HostChange,
    /// An upgrade, during which a host loses its power.
    Upgrade,
    /// An upgrade to a version that crashes.
    BrokenUpgrade,
    /// The host with the volume stays off until requests have failed for a minute.
    LongPowerCut,
}

impl FaultKind {
    pub(super) const ALL: [Self; 9] = [
        Self::PowerCut,
        Self::Blackout,
        Self::WrongClock,
        Self::BlackoutWithoutClocks,
        Self::FlushedRules,
        Self::HostChange,
        Self::Upgrade,
        Self::BrokenUpgrade,
        Self::LongPowerCut,
    ];
}

pub(super) struct Injector<'a> {
    cluster: &'a DevCluster,
    oracle: &'a Oracle,
    /// The number of packages built so far, which gives each another version.
    builds: u8,
}

impl<'a> Injector<'a> {
    pub(super) const fn new(cluster: &'a DevCluster, oracle: &'a Oracle) -> Self {
        Self { cluster, oracle, builds: 0 }
    }

    pub(super) fn inject(&mut self, kind: FaultKind, random: &mut StdRng) {
        let host = *HOSTS.choose(random).unwrap();
        match kind {
            FaultKind::PowerCut => {
                let spared = HOSTS.into_iter().filter(|other| *other != host).collect::<Vec<_>>();
                let hosts = if random.random_bool(0.7) { vec![host] } else { spared };
                self.power_cycle(&hosts, random);
                if random.random_bool(0.4) {
                    pause(3, random);
                    self.power_cycle(&hosts, random);
                }
            }
            FaultKind::Blackout => self.power_cycle(&HOSTS, random),
            FaultKind::WrongClock => self.wrong_clock(host, random),
            FaultKind::BlackoutWithoutClocks => self.blackout_without_clocks(),
            FaultKind::FlushedRules => {
                for host in HOSTS {
                    self.run(&format!("dev exec {host} -- nft flush ruleset"));
                }
            }
            FaultKind::HostChange => self.run(&format!("dev exec {host} -- {}", HOST_CHANGES.choose(random).unwrap())),
            FaultKind::Upgrade => self.upgrade(host, random),
            FaultKind::BrokenUpgrade => self.broken_upgrade(),
            FaultKind::LongPowerCut => {
                let ledger = wait_for("the ledger", RECOVERY_TIMEOUT, || self.cluster.json("get pod ledger-0"));
                let host = ledger["spec"]["nodeName"].as_str().unwrap();
                self.cause_outage(host, &["NodeNotReady"], || self.run(&format!("dev kill --power {host}")));
                self.power_on(&[host]);
            }
        }
    }

    /// Injects a lasting fault, and returns once the oracle has found these problems of the host.
    fn cause_outage(&self, host: &str, reasons: &[&str], inject: impl FnOnce()) {
        let before = self.oracle.expect(reasons.iter().map(|reason| format!("{host} {reason}")).collect());
        inject();
        wait_for("an outage of a minute", RECOVERY_TIMEOUT, || {
            ensure(self.oracle.explained_outages() > before, "requests still succeed at times")
        });
        self.oracle.expect(Vec::new());
    }

    fn run(&self, args: &str) {
        println!("  quorate {args}");
        let _ = self.cluster.run_ok(args);
    }

    fn power_cycle(&self, hosts: &[&str], random: &mut StdRng) {
        self.run(&format!("dev kill --power {}", hosts.join(" ")));
        // Pods are replaced during the longer outages.
        pause(15, random);
        self.power_on(hosts);
    }

    fn power_on(&self, hosts: &[&str]) {
        for host in hosts {
            self.run(&format!("dev start {host}"));
        }
    }

    fn wrong_clock(&self, host: &str, random: &mut StdRng) {
        self.run(&format!("dev clock {host} {}", WRONG_CLOCKS.choose(random).unwrap()));
        if random.random_bool(0.5) {
            self.power_cycle(&[host], random);
        }
        self.wait_for_clock_alarm(host);
        wait_for("service despite a wrong clock", RECOVERY_TIMEOUT, || workload::check_service(self.cluster));
        self.run(&format!("dev clock {host} 0"));
    }

    fn blackout_without_clocks(&self) {
        self.run(&format!("dev kill --power {}", HOSTS.join(" ")));
        for host in HOSTS {
            self.run(&format!("dev clock {host} 1970"));
        }
        self.power_on(&HOSTS);
        for host in HOSTS {
            self.wait_for_clock_alarm(host);
        }
        wait_for("service in 1970", RECOVERY_TIMEOUT, || workload::check_service(self.cluster));
        for host in HOSTS {
            self.run(&format!("dev clock {host} 0"));
        }
    }

    fn wait_for_clock_alarm(&self, host: &str) {
        wait_for(&format!("the clock alarm of {host}"), RECOVERY_TIMEOUT, || {
            let alarms = self.cluster.json("status")?["alarms"].to_string();
            ensure(alarms.contains(&format!("{host}: its clock")), alarms)
        });
    }

    fn upgrade(&mut self, host: &str, random: &mut StdRng) {
        let package = self.start_upgrade(Behavior::Works);
        pause(30, random);
        self.power_cycle(&[host], random);
        self.wait_for_upgrade_phase("Upgraded");
        self.wait_for_version(&package.version);
        // A host that was off may have reopened the phase, and reports the version during its trial.
        self.wait_for_upgrade_phase("Upgraded");
        wait_for("service by the new version", RECOVERY_TIMEOUT, || workload::check_service(self.cluster));
        self.run("upgrade finalize --detach");
        self.wait_for_upgrade_phase("Finalized");
    }

    fn broken_upgrade(&mut self) {
        let node = wait_for("a node", RECOVERY_TIMEOUT, || self.cluster.json("get node n1"));
        let previous = node["status"]["nodeInfo"]["kubeletVersion"].as_str().unwrap();
        self.start_upgrade(Behavior::Crashes);
        self.wait_for_upgrade_phase("Stopped");
        self.wait_for_version(previous);
        wait_for("service after the node's own rollback", RECOVERY_TIMEOUT, || workload::check_service(self.cluster));
        // The site has recovered by itself. This only closes the record, so that another upgrade can start.
        self.run("upgrade rollback --detach");
        self.wait_for_upgrade_phase("RolledBack");
    }

    fn start_upgrade(&mut self, behavior: Behavior) -> TestPackage {
        self.builds += 1;
        let package = packages::build(self.cluster.directory(), behavior, self.builds).unwrap();
        self.run(&format!("upgrade {} --detach --backup backup-{}", package.path.display(), self.builds));
        fs::remove_file(&package.path).unwrap();
        package
    }

    fn wait_for_upgrade_phase(&self, phase: &str) {
        wait_for(&format!("the upgrade to be {phase}"), UPGRADE_TIMEOUT, || {
            // Each check starts a process, and the nodes need the CPU.
            sleep_for(Duration::from_secs(1));
            let status = self.cluster.json("upgrade status")?;
            assert!(status["phase"] != "Stopped" || phase == "Stopped", "the upgrade stopped: {status}");
            ensure(status["phase"] == phase, status.to_string())
        });
    }

    fn wait_for_version(&self, version: &str) {
        for host in HOSTS {
            wait_for(&format!("{host} to run {version}"), UPGRADE_TIMEOUT, || {
                sleep_for(Duration::from_secs(1));
                let node = self.cluster.json(&format!("get node {host}"))?;
                let reported = node["status"]["nodeInfo"]["kubeletVersion"].as_str().unwrap_or_default();
                ensure(reported.ends_with(version), reported)
            });
        }
    }
}

/// Lets a random time pass, of at most `max_seconds`.
fn pause(max_seconds: u64, random: &mut StdRng) {
    sleep_for(Duration::from_millis(random.random_range(0..=max_seconds * 1000)));
}
