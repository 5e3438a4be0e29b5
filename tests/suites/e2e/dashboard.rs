//! The web dashboard in headless Chromium, against three real hosts.
//!
//! The assertions about pages are in `tests/suites/e2e/dashboard/*steps.js`. If `DASHBOARD_SCREENSHOTS`
//! names a directory, each step leaves a screenshot there.

mod browser;

use std::{fs, process::Command};

use quorate_tests::e2e::{
    cluster::{DevCluster, WAIT_TIMEOUT},
    output::CommandOutput,
    wait::{format_elapsed, now, wait_for},
};
use serde_json::Value;

use self::browser::{Browser, ProcessGroup};

/// Serves the dashboard until the group is dropped, and returns its link.
fn serve(cluster: &DevCluster) -> (ProcessGroup, String) {
    let mut command = cluster.command("dashboard --no-open --port 0 --endpoint 10.99.0.1:7443");
    ProcessGroup::spawn(&mut command, &cluster.directory().join("links"), "http://")
}

/// The number of requests that the project gets.
const REQUESTS: u32 = 5;

#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn visit_project() {
    wait_for("a response from the project's domain", WAIT_TIMEOUT, || {
        let mut curl = Command::new("curl");
        curl.args(["-fksS", "-m", "30", "--noproxy", "*", "--resolve", "notes.home.arpa:443:10.99.0.1"]);
        let output = CommandOutput::capture(curl.arg("https://notes.home.arpa/"), b"");
        if output.code == Some(0) { Ok(()) } else { Err(output.to_string()) }
    });
}

#[test]
fn browser_operates_a_project_and_its_data() {
    let cluster = DevCluster::up();
    cluster.load_images();
    let target = cluster.directory().join("target");
    fs::create_dir(&target).unwrap();
    fs::write(cluster.directory().join("password"), "correct horse battery").unwrap();
    let _ = cluster.run_ok(&format!("volume target set {} --password-file password", target.display()));
    fs::write(cluster.directory().join("project.yaml"), browser::read("project.yaml")).unwrap();
    let _ = cluster.run_ok("compose -f project.yaml up");
    // A restore and a move replace the pod, which may not run yet.
    let in_store = |script: &str| {
        wait_for("a shell in the service", WAIT_TIMEOUT, || {
            let output = cluster.run_with_stdin("exec -i -n notes deploy/store -- sh", &format!("{script}\n"));
            if output.code == Some(0) { Ok(output.stdout) } else { Err(output.to_string()) }
        })
    };
    in_store("echo first > /data/note");
    for _ in 0..REQUESTS {
        visit_project();
    }

    let (_gateway, link) = serve(&cluster);
    let browser = Browser::start(cluster.directory());
    let step = |name: &str| browser.step(name, &Value::Null);
    browser.open(&link);
    for name in ["projectList", "projectPage", "projectJobs", "servicePage", "projectLogs", "projectEditor"] {
        step(name);
    }
    for name in ["placeholderPort", "stopProject", "restartProject", "backUpProject"] {
        step(name);
    }
    in_store("echo second > /data/note");
    step("confirmRestore");
    step("restoreProject");
    assert_eq!(in_store("cat /data/note"), "first\n");

    in_store("echo third > /data/note");
    for name in ["moveProject", "volumeActions", "volumeList"] {
        step(name);
    }
    assert_eq!(in_store("cat /data/note"), "third\n");
    browser.step("projectTraffic", &REQUESTS.into());
    browser.on_phone(|| {
        step("projectOnPhone");
    });
    let _ = cluster.run_ok("backup target remove");
    let downloads = cluster.directory().join("downloads");
    fs::create_dir(&downloads).unwrap();
    browser.download_to(&downloads);
    browser.step("setUpBackups", &target.to_str().into());
    let recovery = fs::read_dir(&downloads).unwrap().next().unwrap().unwrap().path();
    let _ = cluster.run_ok(&format!("site snapshots {}", recovery.display()));

    step("addReceiver");
    assert!(cluster.run_ok("notify show").contains("ntfy"));
    step("removeReceiver");
    browser.step("setAddress", &"10.99.0.200".into());
    assert!(cluster.run_ok("address").contains("10.99.0.200"));
    step("addUser");
    let context = wait_for("the user's credentials", WAIT_TIMEOUT, || {
        fs::read_to_string(downloads.join("grace.context")).map_err(|error| error.to_string())
    });
    let as_user = |line: &str| CommandOutput::capture(cluster.command(line).env("QUORATE_CONTEXT_DATA", &context), b"");
    assert_eq!(as_user("get pods -n notes").code, Some(0));
    assert_ne!(as_user("get pods -n default").code, Some(0));
    step("revokeUser");
    assert_ne!(as_user("get pods -n notes").code, Some(0));
    step("reviewUnknownImage");

    let lost = step("beforeOutage");
    let _ = cluster.run_ok(&format!("dev kill {}", lost.as_str().unwrap()));
    browser.step("offerRestore", &lost);
    step("restoreElsewhere");
    assert_eq!(in_store("cat /data/note"), "third\n");
}

#[test]
fn browser_fails_a_project_over_to_its_standby() {
    let cluster = DevCluster::up();
    cluster.load_images();
    fs::write(cluster.directory().join("standby.yaml"), browser::read("standby.yaml")).unwrap();
    let _ = cluster.run_ok("compose -f standby.yaml up");
    let (_gateway, link) = serve(&cluster);
    let browser = Browser::start(cluster.directory());
    browser.open(&link);
    let lost = browser.step("beforeFailover", &Value::Null);
    let _ = cluster.run_ok(&format!("dev kill {}", lost.as_str().unwrap()));
    browser.step("failOver", &lost);
}

#[test]
fn browser_operates_the_cluster_and_sees_hosts_fail() {
    let cluster = DevCluster::up();
    cluster.load_images();
    cluster.apply(&browser::read("objects.yaml"));
    let (_gateway, link) = serve(&cluster);
    let browser = Browser::start(cluster.directory());
    let step_with = |name: &str, argument: &Value| {
        let started = now();
        let result = browser.step(name, argument);
        println!("{name}: {}", format_elapsed(started));
        result
    };
    let step = |name: &str| step_with(name, &Value::Null);

    browser.open(&link);
    for name in ["navigation", "overview", "lists", "hostileText", "secrets", "logs", "nodeDisks", "namespaceAsProject"]
    {
        step(name);
    }
    browser.on_phone(|| {
        for name in ["podsOnPhone", "eventsOnPhone", "overviewOnPhone"] {
            step(name);
        }
    });
    for name in [
        "actions",
        "editor",
        "unsavedEdit",
        "editOutlivesSession",
        "editOfDeletedObject",
        "reviewCompose",
        "applyCompose",
    ] {
        step(name);
    }

    let downloads = cluster.directory().join("downloads");
    fs::create_dir(&downloads).unwrap();
    browser.download_to(&downloads);
    for name in ["olderLogLines", "searchLog", "downloadLog"] {
        step(name);
    }
    let expected: String = (1..=3000).map(|number| format!("line {number}.\n")).collect();
    wait_for("the whole log in a file", WAIT_TIMEOUT, || {
        let log = fs::read_to_string(downloads.join("counter.log")).map_err(|error| error.to_string())?;
        if log == expected { Ok(()) } else { Err(log) }
    });
    step("deleteComposeProject");

    step("openTerminal");
    browser.press("printf '\\033[31m%s\\033[m\\n' $((6 * 7))\n");
    step("terminalOutput");
    step("leaveTerminal");
    browser.press("/");
    step("searchHasFocus");
    let token = step("createViewerToken");

    browser.open("https://10.99.0.2:7443/");
    step_with("signInWithToken", &token);

    // The link has been used, but the browser still has its session.
    browser.open(&link);
    // The gateway leaves a node after one slow handshake, so only the page knows which host to kill.
    let kill = |host: &Value| drop(cluster.run_ok(&format!("dev kill {}", host.as_str().unwrap())));
    let first = step("beforeHostLoss");
    kill(&first);
    let second = step_with("afterHostLoss", &first);
    kill(&second);
    step_with("afterQuorumLoss", &second);
    step("listsWithoutQuorum");
}
