//! `quorate compose backup ls` and `get`: the files of a backup, by the names in the Compose file.
//!
//! Invariant: `get` overwrites nothing, and its destination appears only when it is complete.

mod place;

use std::{
    collections::BTreeSet,
    fs::{self, Permissions},
    io::{self, BufRead as _, BufReader},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use futures_util::StreamExt as _;
use quorate_args::compose::BackupFiles;
use quorate_client::{
    error::CliError,
    output::{self, progress::Progress, short_backup_id},
    session::Session,
    terminal::blocking_io::ChannelReader,
    volumes::REPOSITORY_TIMEOUT,
};
use quorate_fs::atomic_file::directory_of;
use quorate_objects::object::Object;
use quorate_proto::{
    clock::Timestamp,
    error::{ApiError, Reason},
    rpc::{
        Request, Response,
        volume::{BackupPath, BackupSnapshot, VolumeRequest},
    },
};
use quorate_storage::{
    in_place::InPlace,
    volume_backup::selection::{self, WantedClaim},
};
use serde::Deserialize;
use tempfile::TempDir;

use self::place::{ClaimPath, Layout};
use super::Project;
use crate::{
    copy::{read_responses, unpack_entries, with_path},
    volume::{
        backups::{self, Origins},
        export::TEMPORARY_PREFIX,
        format,
    },
};

const FAILED: &str = "failed to read the backup";

/// A line of a listing. The first line describes the backup, and has none of these fields.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Entry {
    path: PathBuf,
    name: String,
    #[serde(rename = "type")]
    kind: String,
    size: u64,
    mode: u32,
    mtime: String,
}

/// A path of a backup that exists.
struct Found {
    wanted: BackupPath,
    own: Entry,
    /// The entries of a directory.
    children: Vec<Entry>,
}

pub(super) async fn run(session: &mut Session<'_>, name: &str, command: &BackupFiles) -> Result<(), CliError> {
    let project = Project::load(session, name).await?;
    let mut listed = backups::list(session, None).await?;
    let is_of_other = |claim: &str| project.other_claims.iter().any(|other| other.name() == claim);
    listed.retain(|backup| !backup.volumes.iter().all(|volume| is_of_other(&volume.claim)));
    if listed.is_empty() {
        let error = ApiError::new(Reason::NotFound, FAILED, format!("project {name} has no backup"));
        return Err(error.hint("`quorate compose backup` makes one").into());
    }
    match command {
        BackupFiles::Ls { path: None, .. } => {
            Ok(Origins::new(&project.claims, &[]).print_table(&listed, session.clock.wall(), session.console.out)?)
        }
        BackupFiles::Ls { path: Some(path), snapshot } => {
            let Found { own, children, .. } = find(session, &project, &listed, path, snapshot.as_deref()).await?;
            let entries = if own.is_directory() { children } else { vec![own] };
            Ok(output::table(&["NAME", "SIZE", "MODIFIED"], entries.iter().map(Entry::to_row), session.console.out)?)
        }
        BackupFiles::Get { path, destination, snapshot } => {
            let found = find(session, &project, &listed, path, snapshot.as_deref()).await?;
            let name = Path::new(place::split_service(path).1).file_name().unwrap_or(found.wanted.claim.as_ref());
            let destination = if destination.is_dir() { destination.join(name) } else { destination.clone() };
            let skipped = Box::pin(fetch(session, found, &destination)).await?;
            session.warn(&skipped)?;
            Ok(writeln!(session.console.out, "{path} copied to {}", destination.display())?)
        }
    }
}

impl Entry {
    fn is_directory(&self) -> bool {
        self.kind == "dir"
    }

    fn to_row(&self) -> Vec<String> {
        let name = if self.is_directory() { format!("{}/", self.name) } else { self.name.clone() };
        let size = if self.kind == "file" { format::size(self.size) } else { self.kind.clone() };
        let time = self.mtime.parse::<Timestamp>().map(|time| format::timestamp(time.as_second()));
        vec![name, size, time.unwrap_or_else(|_| self.mtime.clone())]
    }
}

/// Selects the backup, says which it is, and lists the path in it.
async fn find(
    session: &mut Session<'_>,
    project: &Project,
    listed: &[BackupSnapshot],
    given: &str,
    id: Option<&str>,
) -> Result<Found, CliError> {
    let mut claims: Vec<&str> =
        listed.iter().rev().flat_map(|backup| &backup.volumes).map(|it| it.claim.as_str()).collect();
    let mut known = BTreeSet::new();
    claims.retain(|claim| known.insert(*claim));
    // An invalid place has no backup.
    let places = project.claims.iter().filter_map(|claim| Some((claim.name(), InPlace::of(claim).ok()??)));
    let directory = project.directory_volume().and_then(|volume| volume.host_path.as_deref());
    let layout = Layout { workloads: &project.workloads, claims: &claims, places: places.collect(), directory };
    let Some(resolved) = layout.resolve(given) else {
        let error =
            ApiError::new(Reason::NotFound, FAILED, format!("no backup has a volume or a mounted path `{given}`"));
        return Err(error
            .hint(format!("begin with ./ for a mounted directory, or with one of: {}", claims.join(", ")))
            .into());
    };
    let nested = layout.nested_claims(&resolved);
    if !nested.is_empty() {
        session.warn(&[format!(
            "`{given}` lacks the mounted directories, which are volumes of their own: {}",
            nested.join(", ")
        )])?;
    }
    let ClaimPath { claim, path } = resolved;
    let (now, namespace) = (session.clock.wall(), session.namespace().to_owned());
    let present = project.claims.iter().find(|stored| stored.name() == claim);
    let wanted =
        [WantedClaim { name: &claim, volume: present.and_then(|stored: &Object| stored.as_claim().bound_volume()) }];
    let backup = match id {
        Some(_) => selection::select(listed, &wanted, id, now.as_second()),
        None => selection::select_over_data(listed, &wanted, now.as_second()),
    };
    let backup = backup.map_err(|error| backups::selection_error(FAILED, &error, &namespace))?;
    let (short_id, age) = (short_backup_id(&backup.id), format::ago(Some(backup.time), now));
    writeln!(session.console.err, "Backup {short_id}, made {age}")?;

    let directory = selection::volume_of(backup, &claim).map(|volume| volume.directory.as_str()).unwrap_or_default();
    let full_path = Path::new("/").join(directory).join(&path);
    let wanted = BackupPath { namespace, snapshot: backup.id.clone(), claim, path, is_listing: true };
    let parse =
        |lines: ChannelReader| BufReader::new(lines).lines().map(|line| Ok(serde_json::from_str(&line?)?)).collect();
    let mut children: Vec<Entry> = read(session, wanted.clone(), parse).await?;
    let Some(own) = children.extract_if(.., |entry| entry.path == full_path).next() else {
        let error = ApiError::new(Reason::NotFound, FAILED, format!("backup {short_id} has no `{given}`"));
        return Err(error
            .hint("`quorate compose backup ls` lists the backups, and `--snapshot ID` selects an earlier one")
            .into());
    };
    children.retain(|entry| entry.path.parent() == Some(&full_path));
    Ok(Found { wanted, own, children })
}

/// Copies a file or a directory. Returns a message for each entry that it has skipped.
async fn fetch(
    session: &Session<'_>,
    Found { wanted, own, .. }: Found,
    destination: &Path,
) -> Result<Vec<String>, ApiError> {
    let local_error =
        |error: io::Error| ApiError::new(Reason::Invalid, FAILED, with_path(destination, &error).to_string());
    if fs::symlink_metadata(destination).is_ok() {
        return Err(local_error(io::Error::other("already exists")).hint("add another name for the copy"));
    }
    if !own.is_directory() && own.kind != "file" {
        return Err(ApiError::new(
            Reason::Invalid,
            FAILED,
            format!("{} is a {}, not a file or a directory", own.name, own.kind),
        ));
    }
    let staging = TempDir::with_prefix_in(TEMPORARY_PREFIX, directory_of(destination)).map_err(local_error)?;
    let copy = staging.path().join("copy");
    let target = copy.clone();
    let write = move |mut data: ChannelReader| {
        let mut skipped = Vec::new();
        if own.is_directory() {
            fs::create_dir(&target)?;
            skipped = unpack_entries(&mut data, own.path.strip_prefix("/").unwrap_or(&own.path), &target)?;
        } else if io::copy(&mut data, &mut fs::File::create(&target)?)? != own.size {
            return Err(io::Error::other("the transfer has ended early"));
        }
        // The user must be able to read and to move the copy.
        let owner = if own.is_directory() { 0o700 } else { 0o600 };
        fs::set_permissions(&target, Permissions::from_mode(own.mode & 0o777 | owner)).map(|()| skipped)
    };
    let skipped = read(session, BackupPath { is_listing: false, ..wanted }, write).await?;
    fs::rename(copy, destination).map_err(local_error)?;
    Ok(skipped)
}

async fn read<T: Send + 'static>(
    session: &Session<'_>,
    wanted: BackupPath,
    consume: impl FnOnce(ChannelReader) -> io::Result<T> + Send + 'static,
) -> Result<T, ApiError> {
    let request = Request::Volume(VolumeRequest::ReadBackup(wanted));
    let progress = Progress::bytes("Reading the backup", None);
    let responses =
        session.client.with_minimum_timeout(REPOSITORY_TIMEOUT).stream(&request).await?.inspect(|response| {
            if let Ok(Response::Data(chunk)) = response {
                progress.advance(chunk.len() as u64);
            }
        });
    read_responses(&request, responses, FAILED, consume).await
}
