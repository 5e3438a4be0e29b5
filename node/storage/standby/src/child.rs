//! The child processes of a standby. Each answers requests until its input ends or a request has failed.

use std::{
    fs::{self, File},
    io::{self, BufRead, Write},
    os::fd::AsFd as _,
    path::Path,
    sync::Arc,
};

use quorate_fs::{atomic_file, if_exists};
use quorate_proto::clock::Clock;

use crate::{
    error::{Context as _, StandbyError},
    frames,
    pool::Pool,
    protocol::{Findings, PoolReply, SourceReply, SourceRequest},
    source::Source,
};

/// Runs a source or a pool on the standard streams. A source keeps its notes in `directory`, whose contents it deletes.
///
/// # Errors
/// Fails if not even the error of a request can be written.
pub fn run(is_source: bool, directory: &Path, clock: Arc<dyn Clock>) -> io::Result<()> {
    // The standard library's handle would look for line breaks in every segment.
    let (input, mut output) = (io::stdin().lock(), File::from(io::stdout().as_fd().try_clone_to_owned()?));
    if is_source {
        let Err(error) = serve_source(directory, clock, input, &mut output) else { return Ok(()) };
        return frames::write(&mut output, &SourceReply::Failed(error.to_string()));
    }
    let Err(error) = serve_pool(directory, input, &mut output) else { return Ok(()) };
    frames::write(&mut output, &PoolReply::Err(error.to_string()))
}

fn serve_source(
    scratch: &Path,
    clock: Arc<dyn Clock>,
    input: impl BufRead,
    output: &mut impl Write,
) -> Result<(), StandbyError> {
    let _lock = lock(scratch).context("lock", scratch)?;
    if_exists(fs::remove_dir_all(scratch)).context("remove", scratch)?;
    atomic_file::create_directory(scratch, 0o700).context("create", scratch)?;
    let mut description = tempfile::tempfile_in(scratch).context("write a file in", scratch)?;
    let mut requests = frames::read::<SourceRequest>(input);
    let done = SourceReply::Done(Findings::default());
    let settings = loop {
        match requests.next().transpose().map_err(StandbyError::Pipe)? {
            Some(SourceRequest::Describe(part)) => description.write_all(&part).context("write a file in", scratch)?,
            Some(SourceRequest::Start(settings)) => break settings,
            Some(_) => return Err(StandbyError::Pipe(io::Error::other("the source has not been started"))),
            None => return Ok(()),
        }
        frames::write(output, &done).map_err(StandbyError::Pipe)?;
    };
    let mut source = Source::new(settings, scratch, description, clock)?;
    frames::write(output, &done).map_err(StandbyError::Pipe)?;
    for request in requests {
        let mut send = |segment| frames::write(output, &SourceReply::Segment(segment));
        let findings = source.answer(&request.map_err(StandbyError::Pipe)?, &mut send)?;
        frames::write(output, &SourceReply::Done(findings)).map_err(StandbyError::Pipe)?;
    }
    Ok(())
}

fn serve_pool(directory: &Path, input: impl BufRead, output: &mut impl Write) -> Result<(), StandbyError> {
    let _lock = lock(directory).context("lock", directory)?;
    let mut pool = Pool::recover(directory)?;
    for request in frames::read(input) {
        let state = pool.answer(request.map_err(StandbyError::Pipe)?)?;
        frames::write(output, &PoolReply::Ok(state)).map_err(StandbyError::Pipe)?;
    }
    Ok(())
}

/// Waits for the end of an earlier process on the same directory, which may have outlived its daemon.
fn lock(directory: &Path) -> io::Result<File> {
    atomic_file::create_directory(atomic_file::directory_of(directory), 0o700)?;
    let file = File::options().append(true).create(true).open(directory.with_extension("lock"))?;
    file.lock()?;
    Ok(file)
}
