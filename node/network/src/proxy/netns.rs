//! Runs tests that change a machine's network in one of their own.

use std::process::Command;

/// Runs a test that is otherwise ignored in a network namespace of its own, which is gone with its process; no root is needed where the kernel
/// lets users have namespaces. Programs of administrators are not in its `PATH`, as in a shell that became root by `su`.
pub(crate) fn alone(test: &str) {
    let itself = std::env::current_exe().unwrap();
    let output = Command::new("unshare")
        .args(["--user", "--map-root-user", "--net"])
        .env("PATH", "/usr/bin:/bin")
        .arg(itself)
        .args(["--exact", "--ignored", "--nocapture", test])
        .output()
        .unwrap();
    let said = [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).concat();
    assert!(output.status.success() && said.contains("1 passed"), "{said}");
}

/// Runs a program with words separated by spaces, and returns what it printed.
pub(crate) fn run(program: &str, words: &str) -> String {
    let mut command = Command::new(program);
    let output = command.args(words.split(' ')).env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin").output().unwrap();
    assert!(output.status.success(), "{program} {words}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}
