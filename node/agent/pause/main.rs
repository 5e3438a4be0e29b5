//! Holds a pod's namespaces: it makes the pod's network if it is told to, waits, reaps the children it inherits, and ends when told to.
//!
//! Compiled apart from the workspace, static and without dependencies, and run in an image that holds nothing else.
//!
//! Invariant: it says `ready` once the network is as it should be, or else why it is not, and ends.

use std::{env, ffi::c_int, process::ExitCode};

mod seccomp;
mod netlink;
mod network;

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

extern "C" fn leave(_: c_int) {
    // SAFETY: `_exit` may be called in a signal handler.
    unsafe { _exit(0) }
}

extern "C" fn reap(_: c_int) {
    // SAFETY: `waitpid` may be called in a signal handler and takes no status.
    while unsafe { waitpid(-1, std::ptr::null_mut(), WNOHANG) } > 0 {}
}

fn main() -> ExitCode {
    // SAFETY: the handlers call only what may be called in one; process 1 gets no signal it has no handler for.
    unsafe {
        signal(SIGINT, leave);
        signal(SIGTERM, leave);
        signal(SIGCHLD, reap);
    }
    let arguments: Vec<String> = env::args().skip(1).collect();
    if !arguments.is_empty() {
        let network = network::Network::parse(&arguments).ok_or_else(|| format!("not understood: {arguments:?}"));
        if let Err(why) = network.and_then(|network| network::make(&network)) {
            println!("{why}");
            return ExitCode::FAILURE;
        }
        println!("ready");
        seccomp::install();
    }
    loop {
        // SAFETY: it takes nothing, and returns after a signal.
        unsafe { pause() };
    }
}
