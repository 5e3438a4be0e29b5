//! The client program, for laptops and CI.

use std::process::ExitCode;

fn main() -> ExitCode {
    quorate_remote::run_client()
}
