//! Staging: puts the program of a package on disk durably, and checks that it runs here.

use std::{
    fs::{self, DirBuilder, File},
    io::{self, BufWriter, Write as _},
    os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _},
    path::Path,
    time::Duration,
};

use data_encoding::HEXLOWER;
use nix::sys::statvfs::statvfs;
use quorate_process::{Program, ProgramError};
use ring::digest;

use super::{InstallError, file_error};
use crate::package::{self, Package, PackageError, PackageFormat};

/// The files in the directory of a staged program.
pub(super) const PROGRAM: &str = "quorate";
pub(super) const DEB: &str = "quorate.deb";

/// Space in bytes that staging leaves free for the store.
const RESERVED_SPACE: u64 = 256 << 20;

/// Time in which a program must have printed its version.
const VERSION_TIMEOUT: Duration = Duration::from_secs(60);

/// Number of bytes of the output of `--version` that an error may quote.
const MAX_VERSION_OUTPUT: usize = 2048;

/// Bounds of the retries while the program's file is busy.
const BUSY_RETRIES: u32 = 50;
const BUSY_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Returns the name of the directory for an upgrade's program. An ID need not be a valid file name.
pub(super) fn directory_name(id: &str) -> String {
    HEXLOWER.encode(&digest::digest(&digest::SHA256, id.as_bytes()).as_ref()[..8])
}

/// Stages a package in a new directory, which the caller removes after a failure.
pub(super) fn stage(path: &Path, directory: &Path) -> Result<Package, InstallError> {
    let (package, program_size) = package::unpack(path, &mut io::sink())?;
    if package.architecture != package::local_architecture() {
        let because =
            format!("it is for {}, but this machine is {}", package.architecture, package::local_architecture());
        return Err(PackageError::Architecture(because).into());
    }
    DirBuilder::new().recursive(true).mode(0o700).create(directory).map_err(file_error(directory))?;
    check_space(directory, program_size + package.size + RESERVED_SPACE)?;

    let program = directory.join(PROGRAM);
    extract(path, &program)?;
    if package.format == PackageFormat::Deb {
        // dpkg needs the package at the end of the upgrade, when the original may be gone.
        let deb = directory.join(DEB);
        fs::copy(path, &deb).and_then(|_| File::open(&deb)?.sync_all()).map_err(file_error(&deb))?;
    }
    // The directories between the program and the data directory may all be new.
    for ancestor in directory.ancestors().take(4).filter(|ancestor| !ancestor.as_os_str().is_empty()) {
        File::open(ancestor).and_then(|directory| directory.sync_all()).map_err(file_error(ancestor))?;
    }
    check_version(&program, &package.version)?;
    Ok(package)
}

fn check_space(directory: &Path, needed: u64) -> Result<(), InstallError> {
    let disk = statvfs(directory).map_err(io::Error::from).map_err(file_error(directory))?;
    #[allow(clippy::useless_conversion, reason = "the count has 32 bits on macOS")]
    let free = u64::from(disk.blocks_available()).saturating_mul(disk.fragment_size());
    if free < needed {
        return Err(InstallError::NoSpace { path: directory.to_owned(), needed, free });
    }
    Ok(())
}

fn extract(package: &Path, program: &Path) -> Result<(), InstallError> {
    let file = File::options().write(true).create_new(true).mode(0o700).open(program).map_err(file_error(program))?;
    let mut writer = BufWriter::with_capacity(1 << 20, &file);
    // The package has been verified, so this can only be a fault of the disk.
    package::unpack(package, &mut writer).map_err(|error| match error {
        PackageError::Corrupt(because) => file_error(program)(io::Error::other(because)),
        error => error.into(),
    })?;
    writer.flush().and_then(|()| file.sync_all()).map_err(file_error(program))
}

/// Checks that the program runs, which needs a suitable C library and a mount without `noexec`.
fn check_version(program: &Path, version: &str) -> Result<(), InstallError> {
    let printed = printed_version(program)?;
    if printed != format!("quorate {version}") {
        let because = format!("its package has version {version}, but `--version` prints {printed:?}");
        return Err(InstallError::Unrunnable(because));
    }
    Ok(())
}

/// Returns the line that a program prints for `--version`.
#[expect(clippy::disallowed_methods, reason = "this blocking code has no event to wait for")]
pub(super) fn printed_version(program: &Path) -> Result<String, InstallError> {
    let mut retries = 0;
    let printed = loop {
        let call = Program::new(program).arg("--version").timeout(VERSION_TIMEOUT).max_output(MAX_VERSION_OUTPUT);
        match call.run_blocking() {
            // A process that was forked while the file was being written keeps it open until its exec.
            Err(ProgramError::Io { error, .. })
                if error.kind() == io::ErrorKind::ExecutableFileBusy && retries < BUSY_RETRIES =>
            {
                retries += 1;
                std::thread::sleep(BUSY_RETRY_DELAY);
            }
            Err(ProgramError::Io { error, .. }) if error.kind() == io::ErrorKind::PermissionDenied => {
                return Err(InstallError::Unrunnable(format!("{error}; mount the data directory without `noexec`")));
            }
            result => break result.map_err(|error| InstallError::Unrunnable(error.plain_message()))?.stdout,
        }
    };
    Ok(printed.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use flate2::{Compression, write::GzEncoder};

    use crate::{installation::Installation, package::local_architecture};

    /// Returns a tarball whose program is only the start of an ELF header.
    fn tarball(architecture: &str, machine: u8) -> Vec<u8> {
        let program = [&b"\x7fELF\x02\x01............"[..], &[machine, 0]].concat();
        let mut header = tar::Header::new_gnu();
        header.set_size(program.len() as u64);
        let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::fast()));
        archive.append_data(&mut header, format!("quorate-1-linux-{architecture}/bin/quorate"), &program[..]).unwrap();
        archive.into_inner().unwrap().finish().unwrap()
    }

    #[test]
    fn package_that_cannot_run_here_leaves_nothing_behind() {
        let directory = tempfile::tempdir().unwrap();
        let (path, installation) = (directory.path().join("package"), Installation::new(directory.path()));
        for (architecture, machine) in [("amd64", 62), ("arm64", 183)] {
            std::fs::write(&path, tarball(architecture, machine)).unwrap();
            let error = installation.stage("a", &path, 1).unwrap_err().to_string();
            let expected = if architecture == local_architecture() { "does not run" } else { "wrong architecture" };
            assert!(error.contains(expected), "{error}");
            assert_eq!(installation.current().unwrap(), None);
        }
        assert_eq!(std::fs::read_dir(installation.directory().join("programs")).unwrap().count(), 0);
    }
}
