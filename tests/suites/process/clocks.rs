//! Wrong clocks on members, workers, witnesses, whole sites and the CLI's machine.

use quorate_proto::clock::Timestamp;
use quorate_tests::{
    e2e::wait::{ensure, unix_now, wait_for},
    file_search::SECRET,
    launch::wall_clock::WallClock,
    loopback::{LoopbackCluster, WAIT_TIMEOUT, config_map},
};
use serde_json::Value;

use crate::tasks::metrics_of_n2;

const DAY: i64 = 24 * 60 * 60;
const YEAR: i64 = 365 * DAY;

const MEMBERS: [&str; 3] = ["n1", "n2", "n3"];

const AHEAD: &str = "its clock is 365 days ahead";
const DAYS_AHEAD: &str = "its clock is 10 days ahead";
const UNSET: &str = "its clock is not set; the node uses the cluster's time";
const NO_TIME: &str = "the members do not know the time";

fn real_time() -> i64 {
    i64::try_from(unix_now().as_secs()).unwrap()
}

fn to_1970() -> i64 {
    -real_time()
}

/// A cluster in which each daemon has a clock of its own. Commands have the real time.
struct Site {
    machines: LoopbackCluster,
}

impl Site {
    /// Creates a cluster of these members, all with the right time.
    fn with_members(members: &[&str]) -> Self {
        let mut site = Self { machines: LoopbackCluster::new() };
        site.start("n1", &["up"]);
        let token = site.machines.token("n1");
        for &name in &members[1..] {
            site.start(name, &["join", &token]);
            site.machines.wait_until_ready("n1", name);
        }
        if members.len() == 3 {
            site.machines.wait_for_voters("n1", 3);
        }
        site.machines.apply("n1", "secret", &SECRET.manifest());
        site
    }

    fn clock(&self, name: &str) -> WallClock {
        WallClock::new(self.machines.directory(), &format!("{name}.clock"))
    }

    fn set_clock(&self, name: &str, offset: i64) {
        self.clock(name).set(offset).unwrap();
    }

    fn start(&mut self, name: &str, verb: &[&str]) {
        let environment = self.clock(name).environment();
        self.machines.set_environment(environment);
        self.machines.start_with(name, verb);
        self.machines.set_environment(Vec::new());
    }

    /// Kills daemons, and starts them again with their clocks at `offset`.
    fn reboot(&mut self, names: &[&str], offset: i64) {
        for &name in names {
            self.machines.kill(name);
            self.set_clock(name, offset);
        }
        for &name in names {
            self.start(name, &["up"]);
        }
    }

    /// Waits until exactly these nodes have an alarm about their clock, and each contains its words.
    fn wait_for_alarms(&self, expected: &[(&str, &str)]) {
        self.machines.wait_for_health("n1", |health| {
            let alarms: Vec<&String> = health.alarms.iter().filter(|alarm| alarm.contains("clock")).collect();
            let is_raised = |&(node, words): &(&str, &str)| {
                alarms.iter().any(|alarm| alarm.starts_with(node) && alarm.contains(words))
            };
            (alarms.len() == expected.len() && expected.iter().all(is_raised)).then_some(())
        });
    }

    /// Returns the distance from the real time of a timestamp in an object.
    fn offset_of(&self, object: &str, pointer: &str) -> i64 {
        let json = self.machines.wait_for_output("n1", &format!("get {object} -o json"), |_| true);
        let value: Value = serde_json::from_str(&json).unwrap();
        let time: Timestamp = value.pointer(pointer).and_then(Value::as_str).unwrap().parse().unwrap();
        time.as_second() - real_time()
    }

    /// Asserts that a write through `node` is stamped with the real time.
    fn assert_stamps_real_time(&self, node: &str, name: &str) {
        self.machines.apply(node, name, &config_map(name));
        let offset = self.offset_of(&format!("configmap {name}"), "/metadata/creationTimestamp");
        assert!(offset.abs() < 3600, "{node} stamped a time that is {offset} s off\n{}", self.machines.read_log(node));
    }

    /// Asserts that a node's certificate was issued by the real time.
    fn assert_certificate_has_real_dates(&self, node: &str) {
        let left = self.machines.identity(node).credentials.not_after.as_second() - real_time();
        assert!((29 * DAY..31 * DAY).contains(&left), "the certificate of {node} expires in {left} s");
    }

    fn create_cron_job(&self, node: &str, name: &str, schedule: &str) {
        let manifest = format!(
            "apiVersion: batch/v1
kind: CronJob
metadata: {{name: {name}}}
spec:
  schedule: '{schedule}'
  concurrencyPolicy: Replace
  jobTemplate: {{spec: {{template: {{spec: {{restartPolicy: Never, containers: [{{name: job, image: web}}]}}}}}}}}
"
        );
        self.machines.apply(node, name, &manifest);
    }

    /// Waits until a CronJob has run at a time that is close to `offset`.
    fn wait_for_run(&self, name: &str, offset: i64) {
        self.machines.wait_for_output("n1", &format!("get cronjob {name} -o json"), |json| {
            let cron: Value = serde_json::from_str(json).unwrap();
            let last = cron["status"]["lastScheduleTime"].as_str().map(|time| time.parse::<Timestamp>().unwrap());
            last.is_some_and(|last| (last.as_second() - real_time() - offset).abs() < 3600)
        });
    }

    fn jobs(&self) -> String {
        self.machines.wait_for_output("n1", "get jobs -o json", |_| true)
    }
}

/// Returns a yearly schedule for a day that is half a year away.
fn distant_schedule() -> String {
    let distant = Timestamp::from_second(real_time() + YEAR / 2).unwrap();
    format!("0 0 1 {} *", distant.strftime("%-m"))
}

#[test]
fn members_with_wrong_clocks_raise_alarms_and_use_the_right_time() {
    let mut site = Site::with_members(&MEMBERS);
    site.reboot(&["n2"], to_1970());
    site.wait_for_alarms(&[("n2", UNSET)]);
    site.assert_stamps_real_time("n2", "booted-in-1970");
    let metrics = metrics_of_n2(&site.machines);
    assert!(metrics.contains("quorate_faulty_nodes{condition=\"ClockSkew\"} 1"), "{metrics}");
    site.create_cron_job("n2", "yearly", &distant_schedule());

    // Each member jumps in turn, so the leader does too. The write does not wait for the alarm.
    site.set_clock("n2", 0);
    for node in MEMBERS {
        site.wait_for_alarms(&[]);
        site.set_clock(node, YEAR);
        site.assert_stamps_real_time(node, &format!("{node}-jumped"));
        site.wait_for_alarms(&[(node, AHEAD)]);
        let _ = site.machines.run(&["--endpoint", &site.machines.address(node), "get", "nodes"]).expect_success();
        site.set_clock(node, 0);
    }

    site.reboot(&["n3"], YEAR);
    site.assert_stamps_real_time("n3", "booted-ahead");
    site.wait_for_alarms(&[("n3", AHEAD)]);
    site.machines.run_pod("n1", "ahead", "n3", &SECRET);

    site.set_clock("n3", 0);
    site.wait_for_alarms(&[]);
    site.reboot(&["n1", "n2"], to_1970());
    site.wait_for_alarms(&[("n1", UNSET), ("n2", UNSET)]);
    site.assert_stamps_real_time("n1", "two-of-three");

    for node in MEMBERS {
        site.assert_certificate_has_real_dates(node);
    }
    assert!(!site.jobs().contains("yearly"));
}

#[test]
fn nodes_join_with_wrong_clocks_and_workers_have_no_vote() {
    let mut site = Site::with_members(&["n1"]);
    for name in ["w1", "w2"] {
        let token = site.machines.wait_for_output("n1", "token create --worker", |token| token.starts_with("QRT1"));
        // A machine that joins checks the member's certificate, which lasts for 30 days.
        site.set_clock(name, 10 * DAY);
        site.start(name, &["join", token.trim()]);
    }
    let token = site.machines.token("n1");
    site.set_clock("n2", 10 * DAY);
    site.start("n2", &["join", &token]);
    site.wait_for_alarms(&[("n2", DAYS_AHEAD), ("w1", DAYS_AHEAD), ("w2", DAYS_AHEAD)]);
    site.reboot(&["w1"], YEAR);
    site.set_clock("n3", to_1970());
    site.start("n3", &["join", &token, "--witness"]);
    site.wait_for_alarms(&[("n2", DAYS_AHEAD), ("n3", UNSET), ("w1", AHEAD), ("w2", DAYS_AHEAD)]);

    site.assert_stamps_real_time("n2", "joined");
    site.machines.run_pod("n1", "web", "w1", &SECRET);
    for pointer in ["/status/startTime", "/status/containerStatuses/0/state/running/startedAt"] {
        assert!(site.offset_of("pod web", pointer).abs() < 3600, "{pointer}");
    }
    for node in ["n2", "n3", "w1"] {
        site.assert_certificate_has_real_dates(node);
    }
}

#[test]
fn site_that_boots_in_1970_serves_and_recovers() {
    let mut site = Site::with_members(&MEMBERS);
    site.reboot(&MEMBERS, to_1970());
    site.wait_for_alarms(&MEMBERS.map(|node| (node, NO_TIME)));
    let _ = site.machines.run(&["get", "nodes"]).expect_success();
    site.machines.run_pod("n1", "web", "n2", &SECRET);
    site.assert_stamps_real_time("n3", "estimated");
    site.create_cron_job("n1", "yearly", &distant_schedule());
    site.create_cron_job("n1", "minutely", "* * * * *");
    site.machines.wait_for_output("n1", "explain why cronjob minutely", |why| why.contains("clocks to be set"));
    assert!(!site.jobs().contains("minutely"));

    for node in MEMBERS {
        site.set_clock(node, 0);
    }
    site.wait_for_alarms(&[]);
    site.wait_for_run("minutely", 0);
    assert!(!site.jobs().contains("yearly"));
}

#[test]
fn clock_in_1970_revives_no_user_and_a_site_can_be_set_back() {
    let mut site = Site::with_members(&["n1"]);
    site.create_cron_job("n1", "minutely", "* * * * *");
    site.set_clock("n1", 400 * DAY);
    site.wait_for_run("minutely", 400 * DAY);
    wait_for("n1 to save the time", WAIT_TIMEOUT, || {
        let saved = std::fs::read_to_string(site.machines.data_dir("n1").join("last-known-time")).unwrap_or_default();
        let is_ahead = saved.trim().parse::<Timestamp>().is_ok_and(|saved| saved.as_second() > real_time() + YEAR);
        ensure(is_ahead, saved)
    });

    // The administrator's certificate lasts for a year.
    site.reboot(&["n1"], to_1970());
    site.wait_for_alarms(&[("n1", NO_TIME)]);
    let as_user = |site: &Site| site.machines.run(&["--endpoint", &site.machines.address("n1"), "get", "nodes"]);
    as_user(&site).assert_error(1, &["certificate has expired", "correct the clock"]);

    site.reboot(&["n1"], 0);
    site.wait_for_alarms(&[]);
    site.assert_stamps_real_time("n1", "set-back");
    site.wait_for_run("minutely", 0);
    let _ = as_user(&site).expect_success();
}

#[test]
fn cli_with_a_wrong_clock_names_it() {
    let mut site = Site::with_members(&["n1"]);
    let environment = site.clock("cli").environment();
    site.machines.set_environment(environment);
    let get_nodes = || site.machines.run(&["--endpoint", &site.machines.address("n1"), "get", "nodes"]);
    site.set_clock("cli", to_1970());
    let _ = get_nodes().expect_success();
    site.set_clock("cli", 100 * DAY);
    get_nodes().assert_error(3, &["check this machine's clock"]);
}
