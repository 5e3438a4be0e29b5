//! Launches the `quorate` binary for the process tests, the chaos tests and the benchmarks.

use std::{
    fs::File,
    hash::{BuildHasher as _, RandomState},
    mem,
    net::{Ipv4Addr, TcpListener, UdpSocket},
    os::{
        linux::net::SocketAddrExt as _,
        unix::net::{SocketAddr, UnixDatagram},
    },
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use crate::error::BoxError;

pub mod wall_clock;

/// Options for starting a daemon, in addition to its arguments.
#[derive(Debug, Clone, Default)]
pub struct LaunchOptions {
    /// A wrapper command and its arguments. The wrapper must `exec` the daemon.
    pub wrapper: Vec<String>,
    /// Additional environment variables.
    pub environment: Vec<(String, String)>,
}

/// Returns the binary in `QUORATE_BINARY`, or else the `quorate` that was built with this program or
/// test: `target/debug/build/quorate-tests/HASH/out/e2e-… → target/debug/quorate`.
///
/// # Errors
/// If it does not exist.
pub fn binary() -> Result<PathBuf, BoxError> {
    if let Some(path) = std::env::var_os("QUORATE_BINARY").filter(|path| !path.is_empty()) {
        return std::fs::canonicalize(&path).map_err(|error| format!("QUORATE_BINARY={path:?}: {error}").into());
    }
    let own = std::env::current_exe()?;
    let beside = own.ancestors().skip(1).take(5).map(|directory| directory.join("quorate"));
    let binary = beside.into_iter().find(|binary| binary.is_file());
    binary.ok_or_else(|| format!("no quorate binary found next to {}", own.display()).into())
}

/// Returns the version, such as `quorate 0.1.0`.
///
/// # Errors
/// If the binary cannot be run.
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
pub fn version() -> Result<String, BoxError> {
    let output = Command::new(binary()?).arg("--version").output()?;
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// Builds a `quorate` command that stores its configuration in `directory`.
///
/// # Errors
/// If the binary is missing.
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
pub fn command(directory: &Path, launch: &LaunchOptions) -> Result<Command, BoxError> {
    let binary = binary()?;
    let mut command = match launch.wrapper.split_first() {
        Some((first, rest)) => {
            let mut command = Command::new(first);
            command.args(rest).arg(binary);
            command
        }
        None => Command::new(binary),
    };
    command.env("XDG_CONFIG_HOME", directory).env("HOME", directory);
    command
        .env_remove("QUORATE_CONTEXT")
        .env_remove("QUORATE_TOKEN")
        .env_remove("QUORATE_LOG")
        .env_remove("XDG_STATE_HOME");
    command.envs(launch.environment.iter().map(|(name, value)| (name, value)));
    Ok(command)
}

/// Builds the command for a daemon with simulated pods. `verb` is `up` or `join` with its arguments.
///
/// The data directory and the log in `directory` are called `name`. The node's name is the part of
/// `name` before any dash, so that `n3-copy` is a second daemon of the node `n3`.
///
/// # Errors
/// If its log file cannot be opened.
pub fn daemon(
    directory: &Path,
    name: &str,
    port: u16,
    verb: &[&str],
    launch: &LaunchOptions,
) -> Result<Command, BoxError> {
    let mut command = daemon_without_runtime(directory, name, port, verb, launch)?;
    command.arg("--simulated");
    Ok(command)
}

/// Like [`daemon`], but the caller selects the container runtime.
pub(crate) fn daemon_without_runtime(
    directory: &Path,
    name: &str,
    port: u16,
    verb: &[&str],
    launch: &LaunchOptions,
) -> Result<Command, BoxError> {
    let node = name.split_once('-').map_or(name, |(node, _)| node);
    let mut command = command(directory, launch)?;
    command.args(verb).arg("--data-dir").arg(directory.join(name));
    command.args(["--listen", &format!("127.0.0.1:{port}"), "--name", node]);
    let log = File::options().create(true).append(true).open(directory.join(format!("{name}.log")))?;
    command.stdout(Stdio::null()).stderr(log);
    Ok(command)
}

/// Returns ports that are currently free for both UDP and TCP, and reserves them until this process
/// ends. They are below the ephemeral range, so neither another test nor a client's socket takes one
/// before its daemon starts, or while that restarts.
///
/// # Errors
/// If too few ports can be bound.
pub fn free_ports<const COUNT: usize>() -> Result<[u16; COUNT], BoxError> {
    const FIRST: u16 = 10_000;
    const CANDIDATES: u16 = 20_000;
    // A random start keeps a test away from the clients of one that has just ended.
    let start = (RandomState::new().hash_one(()) % u64::from(CANDIDATES)) as u16;
    let candidates = (0..CANDIDATES).map(|offset| FIRST + (start + offset) % CANDIDATES);
    let ports: Vec<u16> = candidates.filter(|port| reserve_port(*port)).take(COUNT).collect();
    ports.try_into().map_err(|_| format!("fewer than {COUNT} ports are free").into())
}

/// Reserves a port for this process, and returns whether it was free.
fn reserve_port(port: u16) -> bool {
    // Like a port, an abstract socket belongs to the network namespace, and is released at exit.
    let name = SocketAddr::from_abstract_name(format!("quorate-test-port-{port}"));
    let Ok(reservation) = name.and_then(|name| UnixDatagram::bind_addr(&name)) else { return false };
    let address = (Ipv4Addr::UNSPECIFIED, port);
    if UdpSocket::bind(address).is_err() || TcpListener::bind(address).is_err() {
        return false;
    }
    mem::forget(reservation);
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_is_not_handed_out_again_before_its_daemon_binds_it() {
        let [port] = free_ports().unwrap();
        assert!(!reserve_port(port));
    }
}
