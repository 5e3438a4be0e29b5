//! Installation of the embedded monitor program.

use std::{
    io,
    path::{Path, PathBuf},
};

use miniz_oxide::inflate::decompress_to_vec;
use quorate_fs::atomic_file;
use sha2::{Digest as _, Sha256};

use crate::error::MonitorError;

const COMPRESSED_PROGRAM: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/monitor.deflate"));

/// Writes the monitor program into `directory`, which must allow execution, and returns its
/// absolute path. Idempotent.
///
/// The name contains the program's digest, so an upgrade never touches the file of a running monitor.
pub fn install(directory: &Path) -> Result<PathBuf, MonitorError> {
    write_program(directory).map_err(MonitorError::io("install the pod monitor in", directory))
}

fn write_program(directory: &Path) -> io::Result<PathBuf> {
    let program = decompress_to_vec(COMPRESSED_PROGRAM).map_err(|error| io::Error::other(error.to_string()))?;
    let digest = data_encoding::HEXLOWER.encode(&Sha256::digest(&program));
    let path = std::path::absolute(directory)?.join(format!("quorate-monitor-{digest}"));
    atomic_file::write_program(&path, &program)?;
    Ok(path)
}
