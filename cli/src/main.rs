//! The `quorate` binary, which is both the CLI and the daemon.
//!
//! It contains only process-wide settings. Everything else is in the library of the same name.

use std::process::ExitCode;

/// jemalloc gives memory back in single pages, so the few objects that outlive a burst of work retain
/// little of it. Its options are in `.cargo/config.toml`.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    quorate::run()
}
