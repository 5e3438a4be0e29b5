//! The pause process, which holds the namespaces of a pod sandbox.
//!
//! Sets up the pod network if it is given arguments, then reaps orphaned children until it receives
//! `SIGINT` or `SIGTERM`. It is compiled outside the workspace as a static binary without
//! dependencies, and is the only file in its image.
//!
//! The agent reads the first line of output: `ready` once the process runs and its network is
//! configured, or an error message before the process exits.

use std::{env, ffi::c_int, process::ExitCode};

mod netlink;
mod network;
mod seccomp;

const SIGINT: c_int = 2;
const SIGTERM: c_int = 15;
const SIGCHLD: c_int = 17;
const WNOHANG: c_int = 1;

unsafe extern "C" {
    fn signal(number: c_int, handler: extern "C" fn(c_int)) -> usize;
    fn waitpid(process: c_int, status: *mut c_int, options: c_int) -> c_int;
    fn pause() -> c_int;
    fn _exit(code: c_int) -> !;
}

extern "C" fn terminate(_: c_int) {
    // SAFETY: `_exit` is async-signal-safe.
    unsafe { _exit(0) }
}

extern "C" fn reap(_: c_int) {
    // SAFETY: `waitpid` is async-signal-safe and accepts a null status pointer.
    while unsafe { waitpid(-1, std::ptr::null_mut(), WNOHANG) } > 0 {}
}

fn main() -> ExitCode {
    // SAFETY: the handlers call only async-signal-safe functions. They are required because PID 1
    // ignores signals that have no handler.
    unsafe {
        signal(SIGINT, terminate);
        signal(SIGTERM, terminate);
        signal(SIGCHLD, reap);
    }
    let arguments: Vec<String> = env::args().skip(1).collect();
    if arguments == ["check"] {
        // The command that the self-test runs in its container.
        return ExitCode::SUCCESS;
    } else if arguments.is_empty() {
        println!("ready");
    } else {
        let Some(network) = network::NetworkConfig::parse(&arguments) else {
            println!("invalid arguments: {arguments:?}");
            return ExitCode::FAILURE;
        };
        if let Err(error) = network::set_up(&network) {
            println!("{error}");
            return ExitCode::FAILURE;
        }
        println!("ready");
        seccomp::install();
    }
    loop {
        // SAFETY: `pause` takes no arguments and returns after a signal.
        unsafe { pause() };
    }
}
