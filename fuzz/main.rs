//! What libFuzzer calls: the target that `TARGET` names, with bytes that it chose. `tools/fuzz` runs it.

#![no_main]

use std::{env, fs, path::Path, sync::LazyLock};

use libfuzzer_sys::fuzz_target;
use quorate_raft::testing::fuzz::{TARGETS, Target};

static CHOSEN: LazyLock<&Target> = LazyLock::new(|| {
    let name = env::var("TARGET").unwrap_or_default();
    TARGETS.iter().find(|target| target.name == name).expect("TARGET names a target of raft/src/fuzz.rs")
});

/// Puts what to begin with where libFuzzer looks for it.
fn sow() {
    let corpus = env::var_os("CORPUS").expect("CORPUS is a directory");
    for (number, seed) in (CHOSEN.seeds)().into_iter().enumerate() {
        fs::write(Path::new(&corpus).join(format!("seed-{number}")), seed).expect("CORPUS can be written to");
    }
}

fuzz_target!(init: sow(), |bytes: &[u8]| (CHOSEN.run)(bytes));
