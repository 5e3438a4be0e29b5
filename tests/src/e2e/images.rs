//! Test images: those of the shop example and of the Compose tests, built without a registry.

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
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
pub fn hello(directory: &Path) -> PathBuf {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples/shop/images").canonicalize().unwrap();
    let _ = CommandOutput::capture(Command::new(script).arg(directory), b"").expect_success();
    directory.join("hello.tar")
}

/// Builds the `guestbook` images in `directory` and returns their archive.
///
/// # Panics
/// If the build fails.
#[must_use]
pub fn guestbook(directory: &Path) -> PathBuf {
    guestbook_with(directory, &[])
}

/// Like [`guestbook`], with further programs of this machine in the images.
///
/// # Panics
/// If the build fails.
#[must_use]
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
pub fn guestbook_with(directory: &Path, programs: &[&str]) -> PathBuf {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("suites/e2e/compose/images");
    let archive = directory.join("images.tar");
    let _ = CommandOutput::capture(Command::new(script).arg(&archive).args(programs), b"").expect_success();
    archive
}
