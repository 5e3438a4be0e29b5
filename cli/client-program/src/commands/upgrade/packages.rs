//! The package files of `quorate upgrade`: their verification and their upload.

use std::{
    fs::File,
    io::{self, Read as _, Seek as _, SeekFrom},
    path::PathBuf,
};

use bytes::Bytes;
use quorate_client::{
    client::{Client, unexpected},
    error::CliError,
    output::progress::Progress,
};
use quorate_launcher::package;
use quorate_proto::{
    error::{ApiError, Reason, chain},
    rpc::{
        Response,
        upgrade::{CHUNK_SIZE, MAX_PACKAGES, PackageInfo, UpgradeRequest, UpgradeStatus},
    },
};

use super::{UPGRADE_FAILED, send};

/// Number of times that an upload may go back, because the client has failed over to another member.
const MAX_REWINDS: u32 = 8;

/// A verified package on the client's machine.
pub(super) struct PackageFile {
    pub(super) path: PathBuf,
    pub(super) info: PackageInfo,
}

/// Verifies the files. One that is named twice counts once.
pub(super) async fn inspect(paths: &[PathBuf]) -> Result<Vec<PackageFile>, CliError> {
    if paths.len() > MAX_PACKAGES {
        let because = format!("{} packages exceed the limit of {MAX_PACKAGES}", paths.len());
        return Err(CliError::usage(UPGRADE_FAILED, because, "give one package for each architecture"));
    }
    let _progress = Progress::spinner("Verifying the packages");
    let mut files: Vec<PackageFile> = Vec::new();
    for path in paths {
        let inspected = path.clone();
        let outcome = tokio::task::spawn_blocking(move || package::inspect(&inspected)).await;
        let outcome = outcome.map_err(|error| ApiError::new(Reason::Internal, UPGRADE_FAILED, error.to_string()))?;
        let info = outcome.map_err(|error| {
            ApiError::new(Reason::Invalid, format!("failed to verify {}", path.display()), chain(&error))
                .hint(error.hint())
        })?;
        if files.iter().all(|file| file.info != info) {
            files.push(PackageFile { path: path.clone(), info });
        }
    }
    Ok(files)
}

/// Uploads the files that no member has, according to `status`.
pub(super) async fn upload_missing(
    client: &Client,
    files: &[PackageFile],
    status: &UpgradeStatus,
) -> Result<(), ApiError> {
    for file in files {
        if status.missing_packages.contains(&file.info.sha256) {
            upload(client, file).await?;
        }
    }
    Ok(())
}

/// Uploads a file to any member, from where that member's copy ends.
async fn upload(client: &Client, file: &PackageFile) -> Result<(), ApiError> {
    let what = format!("failed to upload {}", file.path.display());
    let size = file.info.size;
    let progress = Progress::bytes(&format!("Uploading {}", file.path.display()), Some(size));
    let (mut offset, mut furthest, mut rewinds) = (0_u64, 0_u64, 0_u32);
    while offset < size {
        let chunk =
            read_chunk(file, offset).map_err(|error| ApiError::new(Reason::Invalid, &what, error.to_string()))?;
        let request = UpgradeRequest::Upload { sha256: file.info.sha256.clone(), size, offset, chunk };
        let received = match send(client, request).await? {
            Response::Uploaded(received) => received,
            response => return Err(unexpected(&format_args!("Upload"), &response)),
        };
        if received <= offset {
            rewinds += 1;
        }
        if rewinds > MAX_REWINDS {
            return Err(ApiError::new(Reason::Unavailable, what, "the upload keeps moving between members")
                .hint("run the command again, with --endpoint to choose one member"));
        }
        progress.advance(received.saturating_sub(furthest));
        furthest = furthest.max(received);
        offset = received;
    }
    Ok(())
}

fn read_chunk(file: &PackageFile, offset: u64) -> io::Result<Bytes> {
    let mut opened = File::open(&file.path)?;
    if opened.metadata()?.len() != file.info.size {
        return Err(io::Error::other("the file has changed since it was verified"));
    }
    opened.seek(SeekFrom::Start(offset))?;
    let mut chunk = Vec::new();
    opened.take(CHUNK_SIZE as u64).read_to_end(&mut chunk)?;
    Ok(chunk.into())
}
