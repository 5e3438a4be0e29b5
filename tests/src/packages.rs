//! Packages of other versions, for tests of `quorate upgrade`.
//!
//! A working version is the binary under test with another build ID. A broken one is a small C
//! program that passes every check before its trial.

use std::{
    fs::{self, File},
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    process::Command,
};

use quorate_launcher::package::local_architecture;

use crate::{error::BoxError, launch};

const BROKEN_DAEMON: &str = include_str!("packages/broken_daemon.c");

/// The version number of the binary under test, which all crates share.
const NUMBER: &str = env!("CARGO_PKG_VERSION");

/// The number of bytes of a build ID that a version shows.
const BUILD_ID_LEN: usize = 6;

/// What the daemon in a package does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Behavior {
    /// It is the daemon under test.
    Works,
    /// It is the daemon under test, but writes containers' configurations that crun refuses.
    StartsNoContainers,
    /// It aborts at startup.
    Crashes,
    /// It logs [`HANG_MESSAGE`], and never becomes Ready.
    Hangs,
}

/// What a daemon with [`Behavior::Hangs`] logs at each start.
pub const HANG_MESSAGE: &str = "the broken daemon hangs";

/// A tarball for this machine's architecture.
#[derive(Debug, Clone)]
pub struct TestPackage {
    /// The file.
    pub path: PathBuf,
    /// The version of its program.
    pub version: String,
}

/// Builds a package in `directory`. Packages with different values of `build` have different versions.
///
/// # Errors
/// If `strip`, `cc` or `tar` fails, or the binary lacks what is to be changed.
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
pub fn build(directory: &Path, behavior: Behavior, build: u8) -> Result<TestPackage, BoxError> {
    let build_id = format!("{build:02x}").repeat(BUILD_ID_LEN);
    let version = format!("{NUMBER}+{build_id}");
    let work = tempfile::tempdir_in(directory)?;
    let name = format!("quorate-{NUMBER}-linux-{}", local_architecture());
    let bin = work.path().join(&name).join("bin");
    fs::create_dir_all(&bin)?;
    let program = bin.join("quorate");
    if matches!(behavior, Behavior::Works | Behavior::StartsNoContainers) {
        run(Command::new("strip").arg("-o").arg(&program).arg(launch::binary()?))?;
        overwrite_build_id(&program, [build; BUILD_ID_LEN])?;
        if behavior == Behavior::StartsNoContainers {
            misspell_oci_version(&program)?;
        }
    } else {
        let source = work.path().join("broken_daemon.c");
        fs::write(&source, BROKEN_DAEMON)?;
        let mut compiler = Command::new("cc");
        compiler.arg(format!("-DVERSION=\"{version}\"")).arg(format!("-Wl,--build-id=0x{build_id}0000"));
        compiler.args((behavior == Behavior::Hangs).then_some("-DHANG"));
        run(compiler.arg("-o").arg(&program).arg(source))?;
    }
    let path = directory.join(format!("quorate-{build_id}.tar.gz"));
    let mut tar = Command::new("tar");
    run(tar.arg("--use-compress-program=gzip -1").arg("-C").arg(work.path()).arg("-cf").arg(&path).arg(name))?;
    Ok(TestPackage { path, version })
}

/// Returns the version of the binary under test.
///
/// # Errors
/// If the binary cannot be run.
pub fn installed_version() -> Result<String, BoxError> {
    Ok(launch::version()?.trim_start_matches("quorate ").to_owned())
}

fn misspell_oci_version(program: &Path) -> Result<(), BoxError> {
    const REQUIRED_KEY: &[u8] = b"ociVersion";
    let mut bytes = fs::read(program)?;
    let position = bytes.windows(REQUIRED_KEY.len()).position(|window| window == REQUIRED_KEY);
    let position = position.ok_or("the binary does not contain the key `ociVersion`")?;
    bytes[position] = b'x';
    Ok(fs::write(program, bytes)?)
}

fn overwrite_build_id(program: &Path, build_id: [u8; BUILD_ID_LEN]) -> Result<(), BoxError> {
    // The type and the name of the ELF note, which its payload follows.
    const NOTE: &[u8] = b"\x03\0\0\0GNU\0";
    let file = File::options().read(true).write(true).open(program)?;
    let mut beginning = vec![0; 16 << 10];
    file.read_exact_at(&mut beginning, 0)?;
    let note = beginning.windows(NOTE.len()).position(|bytes| bytes == NOTE).ok_or("the binary has no build ID")?;
    Ok(file.write_all_at(&build_id, u64::try_from(note + NOTE.len())?)?)
}

fn run(command: &mut Command) -> Result<(), BoxError> {
    let output = command.output()?;
    if output.status.success() {
        return Ok(());
    }
    Err(format!("{command:?} failed: {}", String::from_utf8_lossy(&output.stderr)).into())
}
