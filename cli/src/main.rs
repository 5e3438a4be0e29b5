//! The `quorate` binary, which is both the CLI and the daemon.
//!
//! It contains only process-wide settings. Everything else is in the library of the same name.

use std::process::ExitCode;

/// mimalloc suits the daemon, which constantly allocates small objects of many sizes on one thread
/// and frees them on another.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    quorate::run()
}
