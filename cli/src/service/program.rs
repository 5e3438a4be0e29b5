//! Execution of system programs such as `systemctl` and `iptables`.

use std::{
    env, io,
    process::{Output, Stdio},
};

use tokio::process::Command;

/// Directories that are searched after `PATH`. Debian's `su` omits the `sbin` directories.
const SYSTEM_PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin";

/// Runs a program in the C locale and captures its output. Dropping the future kills the program.
pub(crate) async fn output(program: &str, arguments: &[&str]) -> io::Result<Output> {
    let path = env::var("PATH").map_or_else(|_| SYSTEM_PATH.to_owned(), |path| format!("{path}:{SYSTEM_PATH}"));
    let mut command = Command::new(program);
    command.args(arguments).env("PATH", path).env("LC_ALL", "C").stdin(Stdio::null()).kill_on_drop(true);
    command.output().await
}
