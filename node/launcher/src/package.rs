//! Release packages: the `.deb` and the tarball that `tools/package` builds.
//!
//! Everything here blocks on I/O. A `.deb` is read through `dpkg-deb`, which knows every compression
//! that dpkg accepts.
//!
//! Invariant: nothing from a package is run, and no path in it decides where a file is written.

use std::{
    fs::{self, File},
    io::{self, Read, Write},
    path::{Path, PathBuf},
    time::Duration,
};

use data_encoding::HEXLOWER;
use flate2::read::MultiGzDecoder;
use quorate_process::{Program, ProgramError, one_line};
pub use quorate_proto::rpc::upgrade::{PackageFormat, PackageInfo as Package};
use ring::digest;
use thiserror::Error;

use self::contents::Contents;

pub mod contents;
pub mod signature;

/// Maximum size of a package in bytes.
pub const MAX_PACKAGE_SIZE: u64 = 512 << 20;

/// The file that lists the checksums of the packages beside it.
pub const CHECKSUM_FILE: &str = "SHA256SUMS";

/// The number of bytes that are read of [`CHECKSUM_FILE`].
const MAX_CHECKSUM_FILE_SIZE: u64 = 1 << 20;

const DEB_MAGIC: &[u8] = b"!<arch>\n";
const GZIP_MAGIC: &[u8] = b"\x1f\x8b";

/// Time in which `dpkg-deb` must have read a package, also on a slow machine.
const DPKG_DEB_TIMEOUT: Duration = Duration::from_secs(600);

/// Number of bytes that are read of the control fields of a `.deb`.
const MAX_FIELDS_SIZE: usize = 2048;

/// The reason why a file is not a usable package.
#[derive(Debug, Error)]
pub enum PackageError {
    /// The file cannot be read.
    #[error("failed to read {}", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// The file exceeds [`MAX_PACKAGE_SIZE`].
    #[error("the file has {0} bytes, which exceeds the limit of {limit} MiB", limit = MAX_PACKAGE_SIZE >> 20)]
    TooLarge(u64),
    /// The file is something else.
    #[error("the file is not a Quorate package: {0}")]
    Foreign(String),
    /// The file is incomplete or corrupt.
    #[error("the package is truncated or corrupt: {0}")]
    Corrupt(String),
    /// The program in the package cannot run where it should.
    #[error("the package has the wrong architecture: {0}")]
    Architecture(String),
    /// `dpkg-deb` is missing or did not finish.
    #[error("failed to read the .deb: {0}")]
    DpkgDeb(String),
}

impl PackageError {
    /// Returns what the operator can do about the error.
    #[must_use]
    pub const fn hint(&self) -> &'static str {
        match self {
            Self::Unreadable { .. } => "check the file's name and permissions",
            Self::TooLarge(_) | Self::Foreign(_) | Self::Architecture(_) => {
                "use the .deb or the .tar.gz of a Quorate release for amd64 or arm64"
            }
            Self::Corrupt(_) => "download the package again",
            Self::DpkgDeb(_) => "use the .tar.gz on a machine without dpkg",
        }
    }
}

impl From<ProgramError> for PackageError {
    fn from(error: ProgramError) -> Self {
        match error {
            ProgramError::Failed { stderr, .. } => Self::Corrupt(one_line(&stderr)),
            error => Self::DpkgDeb(error.plain_message()),
        }
    }
}

/// Returns Debian's name of this machine's architecture.
#[must_use]
pub fn local_architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

/// Verifies a whole package, also against a `SHA256SUMS` beside it if that lists the file.
///
/// # Errors
/// Fails if the file is unreadable, too large, damaged, or not a Quorate package.
pub fn inspect(path: &Path) -> Result<Package, PackageError> {
    Ok(unpack(path, &mut io::sink())?.0)
}

/// Like [`inspect`], but also copies the program to `program`, and returns its size.
pub(crate) fn unpack(path: &Path, program: &mut dyn Write) -> Result<(Package, u64), PackageError> {
    let unreadable = |source| PackageError::Unreadable { path: path.to_owned(), source };
    // Opening a pipe could block forever.
    let metadata = fs::metadata(path).map_err(unreadable)?;
    if !metadata.is_file() {
        return Err(PackageError::Foreign("it is not a regular file".to_owned()));
    }
    let size = metadata.len();
    if size > MAX_PACKAGE_SIZE {
        return Err(PackageError::TooLarge(size));
    }
    let sha256 = sha256(path).map_err(unreadable)?;
    verify_listed_checksum(path, &sha256)?;

    let magic = read_beginning(path, DEB_MAGIC.len() as u64).map_err(unreadable)?;
    let (format, contents) = if magic == DEB_MAGIC {
        // An absolute path cannot be mistaken for an option.
        (PackageFormat::Deb, read_deb(&std::path::absolute(path).map_err(unreadable)?, program)?)
    } else if magic.starts_with(GZIP_MAGIC) {
        let mut archive = MultiGzDecoder::new(File::open(path).map_err(unreadable)?);
        (PackageFormat::Tarball, contents::read_tarball(&mut archive, program)?)
    } else {
        return Err(PackageError::Foreign(describe_foreign(&magic).to_owned()));
    };
    let Contents { architecture, version, program_size } = contents;
    Ok((Package { format, architecture, version, sha256, size }, program_size))
}

/// Says what a file of an unknown format is, given its first bytes.
fn describe_foreign(magic: &[u8]) -> &'static str {
    match magic.strip_prefix(b"\xef\xbb\xbf").unwrap_or(magic).trim_ascii_start() {
        _ if magic.is_empty() => "it is empty, so its download may have failed",
        [b'<' | b'{', ..] => "it looks like a web server's error page, so its download may have failed",
        [0x7f, b'E', b'L', b'F', ..] => "it is a program, not the package that contains it",
        _ => "it is neither a .deb nor a .tar.gz",
    }
}

fn read_deb(path: &Path, program: &mut dyn Write) -> Result<Contents, PackageError> {
    let dpkg_deb = |action: &str| Program::new("dpkg-deb").arg(action).arg(path).timeout(DPKG_DEB_TIMEOUT);
    let fields = dpkg_deb("--field").args(["Package", "Version", "Architecture"]).max_output(MAX_FIELDS_SIZE);
    let release = contents::parse_control_fields(&fields.run_blocking()?.stdout)?;
    dpkg_deb("--fsys-tarfile").read_blocking(|archive| contents::read_deb_files(archive, &release, program))?
}

fn read_beginning(path: &Path, limit: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(limit).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Returns the SHA-256 digest of a file, in lowercase hex.
pub fn sha256(path: &Path) -> io::Result<String> {
    let mut file = File::open(path)?;
    let mut context = digest::Context::new(&digest::SHA256);
    let mut buffer = vec![0; 256 << 10];
    loop {
        match file.read(&mut buffer)? {
            0 => return Ok(HEXLOWER.encode(context.finish().as_ref())),
            length => context.update(&buffer[..length]),
        }
    }
}

fn verify_listed_checksum(path: &Path, sha256: &str) -> Result<(), PackageError> {
    let list_path = path.with_file_name(CHECKSUM_FILE);
    if !list_path.is_file() {
        return Ok(());
    }
    let list = read_beginning(&list_path, MAX_CHECKSUM_FILE_SIZE)
        .map_err(|source| PackageError::Unreadable { path: list_path.clone(), source })?;
    let list = String::from_utf8_lossy(&list);
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    match listed_files(&list).find(|listed| listed.name == name).map(|listed| listed.sha256) {
        Some(listed) if !listed.eq_ignore_ascii_case(sha256) => {
            Err(PackageError::Corrupt(format!("its SHA-256 digest differs from the one in {}", list_path.display())))
        }
        _ => Ok(()),
    }
}

/// A line of [`CHECKSUM_FILE`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListedFile<'a> {
    /// The file's digest in hex.
    pub sha256: &'a str,
    /// The file's name.
    pub name: &'a str,
}

/// Parses the output of `sha256sum`.
pub fn listed_files(list: &str) -> impl Iterator<Item = ListedFile<'_>> {
    list.trim_start_matches('\u{feff}').lines().filter_map(|line| {
        let (sha256, name) = line.trim().split_once(char::is_whitespace)?;
        // An asterisk marks a file that was read in binary mode.
        Some(ListedFile { sha256, name: name.trim_start().trim_start_matches('*').trim_start_matches("./") })
    })
}

#[cfg(test)]
mod tests;
