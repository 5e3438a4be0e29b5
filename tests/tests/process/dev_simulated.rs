//! The first look that needs neither root nor a Docker Engine: `quorate dev up --simulated`.

use quorate_tests::{
    e2e::{
        output::Said,
        wait::{so, until},
    },
    loopback::{Machines, PATIENCE},
};

const SHOP: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/shop");

/// A home directory, and the cluster of whoever lives there.
struct Home(Machines);

impl Home {
    fn run(&self, line: &str) -> Said {
        self.0.run(&line.split(' ').collect::<Vec<_>>())
    }
}

impl Drop for Home {
    fn drop(&mut self) {
        // Its daemons outlive the command that started them, and a story that fails.
        let _ = self.run("dev down --simulated");
    }
}

#[test]
fn a_cluster_to_look_at_is_made_repaired_and_removed_without_a_trace() {
    let home = Home(Machines::new());
    let _ = home.run("dev up --simulated").done();
    let _ = home.0.run(&["apply", "-f", SHOP]).done();
    until("three ready replicas", PATIENCE, || {
        let said = home.run("get deployment hello");
        so(said.out.contains("3/3"), said.to_string())
    });
    let pods = home.run("get pods");
    assert!(pods.err.contains("pods of this cluster are simulated"), "{pods}");

    let _ = home.run("dev kill --simulated n1").done();
    let power = || {
        let shown = home.run("dev status --simulated").done();
        shown.lines().filter_map(|line| line.split_whitespace().nth(2).map(str::to_owned)).collect::<Vec<_>>()
    };
    assert_eq!(power(), ["POWER", "off", "on", "on"]);
    let _ = home.run("dev up --simulated").done();
    assert_eq!(power(), ["POWER", "on", "on", "on"]);
    let _ = home.run("get deployment hello").done();

    let removed = home.run("dev down --simulated").done();
    assert!(["n1", "n2", "n3"].iter().all(|host| removed.contains(host)), "{removed}");
    assert_eq!(home.run("dev down --simulated").err, "There is no cluster to remove.\n");
}
