//! Build script for the monitor program.
//!
//! Compiles it as a standalone static binary, which the library embeds in compressed form.

use std::{env, error::Error, fs, path::Path, process::Command};

const SOURCE: &str = "program/main.rs";

/// The modules of the library that the program includes.
const SHARED_MODULES: [&str; 4] = ["fields", "log_format", "protocol", "record"];

#[expect(clippy::disallowed_methods, reason = "a build script cannot use the product")]
fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=program");
    for module in SHARED_MODULES {
        println!("cargo:rerun-if-changed=src/{module}.rs");
    }
    let output = Path::new(&env::var("OUT_DIR")?).join("monitor");
    // Cargo sets the variable if a linker is configured for the target, as when cross-compiling.
    let linker = env::var("RUSTC_LINKER").ok().map(|linker| format!("-Clinker={linker}"));
    let status = Command::new(env::var("RUSTC")?)
        .args(linker)
        .args(["--edition", "2024", "--crate-name", "monitor", "--target", &env::var("TARGET")?])
        .args(["-Copt-level=s", "-Ctarget-feature=+crt-static", "-Cpanic=abort", "-Cstrip=symbols", "-Clto=fat"])
        // Relocated pages would be private to each pod's monitor.
        .arg("-Crelocation-model=static")
        .arg("-o")
        .arg(&output)
        .arg(SOURCE)
        .status()?;
    if !status.success() {
        return Err(format!("failed to compile {SOURCE}: {status}").into());
    }
    let compressed = miniz_oxide::deflate::compress_to_vec(&fs::read(&output)?, 9);
    Ok(fs::write(output.with_extension("deflate"), compressed)?)
}
