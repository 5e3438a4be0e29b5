//! Runs every scenario in `tests/scenarios` on a simulated cluster and compares its output.
//! `UPDATE=1` rewrites the expected output.
//!
//! `SCENARIO=lost-node` selects one scenario and `SEED=7` one seed. `RUST_LOG=debug` shows the nodes'
//! logs.
//!
//! Invariant: a scenario produces the same output every time that it runs with the same seed.

use std::{
    env, fs,
    panic::{AssertUnwindSafe, catch_unwind},
    path::{Path, PathBuf},
    process::Command,
};

use parking_lot::Mutex;
use quorate_runtime::simulated;
use quorate_tests::sim::{self, scenario};
use serde_json::json;

/// The seed that produces the recorded output.
const SEED: u64 = 1;
/// Additional seeds for which the settled output must match.
const SEEDS: std::ops::RangeInclusive<u64> = 2..=11;
/// If this environment variable is set, the process only prints its run's trace.
const TRACE: &str = "TRACE";

#[test]
fn scenarios_produce_expected_output() {
    let failed = failures_on_all_cores(scenario_files(), |path| {
        let text = fs::read_to_string(&path).unwrap();
        let actual = try_scenario(&path, &text, SEED)?;
        if env::var_os("UPDATE").is_some() {
            fs::write(&path, &actual).unwrap();
        } else if actual != text {
            return Err(format!("{}\n{}", name(&path), difference(&text, &actual)));
        }
        Ok(())
    });
    assert!(failed.is_empty(), "scenario output differs (UPDATE=1 rewrites it):\n{}", failed.join("\n"));
}

#[test]
fn long_scenarios_hold_for_ten_seeds() {
    if env::var_os("UPDATE").is_some() {
        return; // The expected output is being rewritten.
    }
    let seeds: Vec<u64> =
        env::var("SEED").map_or_else(|_| SEEDS.collect(), |seed| vec![seed.parse().expect("a seed must be a number")]);
    let runs: Vec<(PathBuf, u64)> =
        scenario_files().into_iter().flat_map(|path| seeds.iter().map(move |seed| (path.clone(), *seed))).collect();
    let failed = failures_on_all_cores(runs, |(path, seed)| {
        let text = fs::read_to_string(&path).unwrap();
        let actual = scenario::settled_output(&try_scenario(&path, &text, seed)?);
        let expected = scenario::settled_output(&text);
        if expected != actual {
            return Err(format!("{}\n{}", rerun_hint(&path, seed), difference(&expected, &actual)));
        }
        Ok(())
    });
    assert!(failed.is_empty(), "the output of {} runs differs:\n{}", failed.len(), failed.join("\n"));
}

/// Checks each run, with one thread per core, and returns the failures.
fn failures_on_all_cores<Run: Send>(runs: Vec<Run>, check: impl Fn(Run) -> Result<(), String> + Sync) -> Vec<String> {
    let (next, failed) = (Mutex::new(runs.into_iter()), Mutex::new(Vec::new()));
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                loop {
                    let Some(run) = next.lock().next() else { return };
                    if let Err(failure) = check(run) {
                        failed.lock().push(failure);
                    }
                }
            });
        }
    });
    failed.into_inner()
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn cluster_run_is_deterministic_across_processes() {
    let run = |seed| sim::run(seed, failover);
    if env::var_os(TRACE).is_some() {
        println!("{TRACE}={:?}", run(7));
        return;
    }
    let [one, again, other] = [7, 7, 8].map(run);
    assert_eq!(one, again);
    assert_ne!(one, other, "different seeds must produce different runs");
    let this_test = "scenarios::cluster_run_is_deterministic_across_processes";
    let subprocess = Command::new(env::current_exe().unwrap())
        .args(["--exact", this_test, "--nocapture"])
        .env(TRACE, "1")
        .output()
        .unwrap();
    let subprocess = String::from_utf8(subprocess.stdout).unwrap();
    let trace = subprocess.lines().find_map(|line| Some(line.split_once(&format!("{TRACE}="))?.1));
    assert_eq!(trace, Some(format!("{one:?}").as_str()), "{subprocess}");
}

/// Imports an image and then kills the leader. Returns the import's output, the leader's name, the
/// run's digest and all objects.
async fn failover(mut sim: sim::Sim) -> (String, String, u64, Vec<String>) {
    sim.bootstrap(3).await;
    sim.apply(json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web", "namespace": "default"},
        "spec": {"replicas": 3, "selector": {"matchLabels": {"app": "web"}}, "template": {
            "metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "app", "image": "app:1"}]}}},
    }))
    .await
    .unwrap();
    sim.settle().await;
    let loaded = sim.run_cli("quorate image load -", &simulated::save("shop:1")).await;
    assert!(loaded.contains("node/n3 has the images"), "{loaded}");
    let leader = sim.leader().unwrap();
    sim.kill(&leader).await;
    sim.settle().await;
    let objects = sim.snapshot().all().map(|stored| format!("{} {}", stored.modified, stored.object)).collect();
    (loaded, leader, sim.trace(), objects)
}

/// Returns the scenario files, or only the one that `SCENARIO` selects.
fn scenario_files() -> Vec<PathBuf> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("scenarios");
    let mut files: Vec<_> = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()).collect();
    if let Ok(selected) = env::var("SCENARIO") {
        files.retain(|path| name(path) == selected);
    }
    files.sort();
    assert!(!files.is_empty(), "no matching scenario");
    files
}

fn name(path: &Path) -> &str {
    path.file_stem().and_then(|name| name.to_str()).unwrap()
}

/// Runs a scenario and returns its output, or its panic message with a command to reproduce it.
fn try_scenario(path: &Path, text: &str, seed: u64) -> Result<String, String> {
    catch_unwind(AssertUnwindSafe(|| sim::run(seed, |sim| scenario::run_scenario(text, sim)))).map_err(|panic| {
        let message =
            panic.downcast_ref::<String>().map(String::as_str).or_else(|| panic.downcast_ref::<&str>().copied());
        format!("{}\n{}", rerun_hint(path, seed), message.unwrap_or("panic without a message"))
    })
}

/// Formats the command that reruns a scenario with a seed.
fn rerun_hint(path: &Path, seed: u64) -> String {
    let scenario = name(path);
    format!(
        "{scenario} with seed {seed}; to reproduce: SEED={seed} SCENARIO={scenario} cargo test -p quorate-tests --test \
         sim ten_seeds"
    )
}

fn difference(expected: &str, actual: &str) -> String {
    similar::TextDiff::from_lines(expected, actual).unified_diff().to_string()
}
