//! libFuzzer entry point: runs the fuzz target that `TARGET` names. `tools/fuzz` starts it.

#![no_main]

use std::{env, fs, path::Path, sync::LazyLock};

use libfuzzer_sys::fuzz_target;
use quorate_apiserver::fuzz as api;
use quorate_objects::fuzz as readers;
use quorate_raft::testing::fuzz::{TARGETS, Target};

/// The targets for the files that users write.
static READER_TARGETS: [Target; 4] = [
    Target { name: "manifests", run: readers::read_manifest, seeds: readers::manifest_seeds },
    Target { name: "envfiles", run: readers::read_env_file, seeds: readers::env_file_seeds },
    Target { name: "cel", run: api::run_expression, seeds: api::expression_seeds },
    Target { name: "schemas", run: api::check_schema, seeds: api::schema_seeds },
];

static SELECTED_TARGET: LazyLock<&Target> = LazyLock::new(|| {
    let name = env::var("TARGET").unwrap_or_default();
    let target = TARGETS.iter().chain(&READER_TARGETS).find(|target| target.name == name);
    target.expect("TARGET must name a target in raft/src/testing/fuzz.rs or fuzz/main.rs")
});

/// Writes the target's seeds to the corpus directory.
fn write_seed_corpus() {
    let corpus = env::var_os("CORPUS").expect("CORPUS must name a directory");
    for (number, seed) in (SELECTED_TARGET.seeds)().into_iter().enumerate() {
        fs::write(Path::new(&corpus).join(format!("seed-{number}")), seed).expect("CORPUS must be writable");
    }
}

fuzz_target!(init: write_seed_corpus(), |bytes: &[u8]| (SELECTED_TARGET.run)(bytes));
