//! The web dashboard in headless Chromium, against three real hosts.
//!
//! The assertions about pages are in `tests/tests/e2e/dashboard/steps.js`.

mod browser;

use quorate_tests::e2e::{
    cluster::DevCluster,
    wait::{format_elapsed, now},
};
use serde_json::Value;

use self::browser::{Browser, ProcessGroup};

#[test]
fn browser_operates_the_cluster_and_sees_hosts_fail() {
    let cluster = DevCluster::up();
    cluster.load_images();
    cluster.apply(&browser::read("objects.yaml"));
    let mut command = cluster.command("dashboard --no-open --port 0 --endpoint 10.99.0.1:7443");
    let (_gateway, link) = ProcessGroup::spawn(&mut command, &cluster.directory().join("links"), "http://");
    let browser = Browser::start(cluster.directory());
    let step_with = |name: &str, argument: &Value| {
        let started = now();
        let result = browser.step(name, argument);
        println!("{name}: {}", format_elapsed(started));
        result
    };
    let step = |name: &str| step_with(name, &Value::Null);

    browser.open(&link);
    for name in ["overview", "lists", "hostileText", "secrets", "logs", "actions", "editor", "openTerminal"] {
        step(name);
    }
    browser.press("printf '\\033[31m%s\\033[m\\n' $((6 * 7))\n");
    step("terminalOutput");
    browser.press("/");
    step("searchHasFocus");
    let token = step("createViewerToken");

    browser.open("https://10.99.0.2:7443/");
    step_with("signInWithToken", &token);

    // The link has been used, but the browser still has its session.
    browser.open(&link);
    step("beforeHostLoss");
    let _ = cluster.run_ok("dev kill n1");
    step("afterHostLoss");
    let _ = cluster.run_ok("dev kill n2");
    step("afterQuorumLoss");
}
