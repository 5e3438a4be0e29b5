//! The program for the copies of unit tests, which have no `quorate`.

use std::{
    env, fs,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

/// The test harness runs a test on the main thread if it cannot create another, as with a stack of this
/// size. Only a process with one thread can join a user namespace.
const IMPOSSIBLE_STACK: u64 = 1 << 60;

/// Writes a program into `dir` that runs this test binary. The binary needs an ignored test named
/// `copy_process` that calls [`crate::host::copy::serve`].
pub fn program(dir: &Path) -> PathBuf {
    let binary = env::current_exe().unwrap();
    let script =
        format!("#!/bin/sh\nRUST_MIN_STACK={IMPOSSIBLE_STACK} exec '{}' --ignored ::copy_process\n", binary.display());
    let program = dir.join("copy-files");
    fs::write(&program, script).unwrap();
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
    program
}
