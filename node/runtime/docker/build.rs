//! Build script for the pause program.
//!
//! Compiles it as a standalone static binary, which this crate embeds and imports into the engine as
//! the pod sandbox image.

use std::{env, error::Error, fs, path::Path, process::Command};

const SOURCE: &str = "pause/main.rs";

#[expect(clippy::disallowed_methods, reason = "a build script cannot use the product")]
fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=pause");
    let output = Path::new(&env::var("OUT_DIR")?).join("pause");
    // Cargo sets the variable if a linker is configured for the target, as when cross-compiling.
    let linker = env::var("RUSTC_LINKER").ok().map(|linker| format!("-Clinker={linker}"));
    let status = Command::new(env::var("RUSTC")?)
        .args(linker)
        .args(["--edition", "2024", "--crate-name", "pause", "--target", &env::var("TARGET")?])
        .args(["-O", "-C", "target-feature=+crt-static", "-C", "panic=abort", "-C", "strip=symbols", "-C", "lto=fat"])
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
