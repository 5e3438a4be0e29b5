//! The process of a copy: it takes the container's place and identity, and then packs or extracts.

use std::{
    fs::{self, File},
    io::{self, BufRead as _, BufReader, BufWriter, Read, Write as _},
    os::{fd::AsFd as _, unix::net::UnixStream},
    path::Path,
    process,
};

use nix::{
    fcntl::{OFlag, open},
    sched::{CloneFlags, setns},
    sys::{prctl, stat::Mode},
};
use quorate_fs::if_exists;
use quorate_tar::{
    container::extract_into,
    pack::Source,
    root::{IdMap, Root},
};
use rustix::fs::OFlags;

use super::{
    extraction_error, path_error, process_error,
    protocol::{BUFFER, Direction, NOT_FOUND_CODE, Request},
};
use crate::RuntimeError;

/// At the container's memory limit, the kernel must kill the copy before any process of the container.
const OOM_SCORE: &str = "1000";

/// Performs the copy that the standard input requests, and exits. The process must have only one thread.
pub fn serve() -> ! {
    let Err(error) = run() else { process::exit(0) };
    // If the daemon is gone, there is nobody to tell.
    let _ = writeln!(io::stderr(), "{error}");
    process::exit(if matches!(error, RuntimeError::NotFound(_)) { NOT_FOUND_CODE } else { 1 })
}

fn run() -> Result<(), RuntimeError> {
    let socket = io::stdin().as_fd().try_clone_to_owned().map_err(|error| process_error(&error))?;
    let socket = UnixStream::from(socket);
    let mut input = BufReader::new(&socket);
    let mut line = String::new();
    input.read_line(&mut line).map_err(|error| process_error(&error))?;
    let request: Request = serde_json::from_str(&line).map_err(|error| process_error(&error))?;
    let root = enter(&request).map_err(|error| RuntimeError::host("failed to act as the container's user", error))?;
    let copied = match request.direction {
        Direction::Download => download(&root, &request.path, &socket),
        Direction::Upload => upload(&root, &request, input),
    };
    copied.map_err(|error| match error {
        RuntimeError::Rejected(message) => {
            RuntimeError::Rejected(format!("{message}; the copy acts as the container's user {}", request.identity.uid))
        }
        error => error,
    })
}

/// Gives up every right that the container's user lacks, and returns the container's root.
fn enter(request: &Request) -> io::Result<Root> {
    let mut root = Root::new(open(&request.root, OFlag::O_PATH | OFlag::O_DIRECTORY, Mode::empty())?);
    root.id_map = request.id_map.map(IdMap::from);
    fs::write("/proc/self/oom_score_adj", OOM_SCORE)?;
    request.cgroups.iter().try_for_each(|cgroup| join_cgroup(cgroup))?;
    // This process sees the node's files, so no process of the same user may trace it or use its descriptors.
    prctl::set_dumpable(false)?;
    if let Some(namespace) = &request.user_namespace {
        setns(File::open(namespace)?, CloneFlags::CLONE_NEWUSER)?;
    }
    match root.id_map {
        Some(map) => {
            let unmapped = || io::Error::other("its user namespace does not have its IDs");
            request.identity.on_host(map).ok_or_else(unmapped)?.assume()?;
        }
        None => request.identity.assume()?,
    }
    // A change of user resets the flag to the system's default.
    prctl::set_dumpable(false)?;
    Ok(root)
}

fn join_cgroup(cgroup: &Path) -> io::Result<()> {
    let open = |name: &str| File::options().write(true).open(cgroup.join(name));
    // In v1, a thread that moves only itself avoids a global lock, which waits for an RCU grace period.
    let joined = if_exists(open("tasks"))
        .and_then(|tasks| tasks.map_or_else(|| open("cgroup.procs"), Ok))
        .and_then(|mut members| members.write_all(b"0"));
    joined.map_err(|error| io::Error::other(format!("failed to join the cgroup {}: {error}", cgroup.display())))
}

fn download(root: &Root, path: &str, socket: &UnixStream) -> Result<(), RuntimeError> {
    let source = Source::find(root, path).map_err(|error| path_error(path, &error))?;
    // After a failure, dropping this sends the earlier entries. A client may need only the first.
    let mut output = BufWriter::with_capacity(BUFFER, socket);
    let packed = source.pack(&mut output).and_then(|_| output.flush());
    packed.map_err(|error| RuntimeError::Rejected(format!("failed to read {error}")))
}

fn upload(root: &Root, request: &Request, archive: impl Read) -> Result<(), RuntimeError> {
    let directory = &request.path;
    root.locate(directory.as_bytes(), OFlags::DIRECTORY).map_err(|errno| path_error(directory, &errno.into()))?;
    extract_into(root, directory, archive, request.identity.owner()).map_err(|error| extraction_error(&error))
}
