//! The entry point of the Ingress proxy's process.

use std::{
    fs::File,
    io,
    os::{fd::AsFd as _, unix::net::UnixStream},
    path::PathBuf,
    sync::Arc,
    thread,
};

use nix::{
    sys::{
        prctl,
        resource::{Resource, getrlimit},
    },
    unistd::dup2_stdin,
};
use quorate_backstop::Guarded;
use quorate_host::clock::{SystemClock, SystemRandom};
use quorate_ingress::{Config, process::DaemonClock};
use quorate_mesh::IngressTls;

use super::tls::MeshTls;

/// Maximum number of client connections, and of requests in progress. If the limit on open files divided by
/// {FILES_PER_CONNECTION} is less, that applies.
/// Manual: limits/ingress
const MAX_CONNECTIONS: u64 = 16_384;
/// The ratio of the open file limit to the connection limit. A request may also need a backend
/// connection, one to an authentication service, and a file for its body.
const FILES_PER_CONNECTION: u64 = 8;

/// Runs the proxy in `directory` until it is stopped or replaced. The standard input must be a
/// connection to the daemon.
///
/// # Errors
/// Fails if the proxy cannot start.
pub fn run(directory: PathBuf) -> io::Result<()> {
    // The name would otherwise be `exe`, after the link by which the daemon starts its own program.
    prctl::set_name(c"quorate-ingress")?;
    let daemon = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    // With a second descriptor, the daemon would not notice the end of the connection.
    dup2_stdin(File::open("/dev/null")?)?;

    let _clean_exit = quorate_backstop::install(Guarded::IngressProxy, &directory);
    let (open_files, _) = getrlimit(Resource::RLIMIT_NOFILE)?;
    let clock = Arc::new(DaemonClock::new(Arc::new(SystemClock::start())));
    let config = Config {
        directory,
        // The other cores are left to containers.
        workers: thread::available_parallelism().map_or(1, usize::from).div_ceil(2),
        max_connections: (open_files / FILES_PER_CONNECTION).min(MAX_CONNECTIONS) as usize,
        tls: Arc::new(MeshTls {
            tls: IngressTls::new(Arc::clone(&clock) as _, &SystemRandom)?,
            clock: Arc::clone(&clock) as _,
        }),
        clock,
        random: Arc::new(SystemRandom),
    };
    quorate_ingress::serve(config, daemon)
}
