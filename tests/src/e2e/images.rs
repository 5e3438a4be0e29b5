//! Test images: the shop example's images, built from busybox without a registry.

#![expect(clippy::unwrap_used, reason = "a panic fails the test")]

use std::{
    path::{Path, PathBuf},
    process::Command,
};

use super::output::CommandOutput;

/// Builds `shop/hello:1` in `directory` and returns an archive for `quorate dev load`.
///
/// # Panics
/// If the build fails.
#[must_use]
pub fn hello(directory: &Path) -> PathBuf {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples/shop/images").canonicalize().unwrap();
    let _ = CommandOutput::capture(Command::new(script).arg(directory), b"").expect_success();
    directory.join("hello.tar")
}
