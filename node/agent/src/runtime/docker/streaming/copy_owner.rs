//! Gives files that are copied into a container to whom it runs as.
//!
//! Whoever sends them knows whom the pod names, and not whom the image does. As with `kubectl`, a program can read what is copied for it.
//!
//! Invariant: nothing changes in an archive but whose its files are, and one that breaks off does not look whole.

use std::{
    fs,
    io::{self, Read, Write},
};

use bollard::models::ContainerInspectResponse;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use procfs::process::Process;
use tar::{Archive, Builder};
use tokio_util::io::{StreamReader, SyncIoBridge};

use crate::runtime::{
    RuntimeError,
    docker::{blocking, client::upload_stream},
};

/// An archive as it comes.
type Files = BoxStream<'static, io::Result<Bytes>>;

/// A user and a group.
type Owner = (u32, u32);

/// Whom a container runs as that is not left to be root, as its main process tells; `None` also if it does not run.
pub(crate) async fn owner(container: &ContainerInspectResponse) -> Result<Option<Owner>, RuntimeError> {
    let user = container.config.as_ref().and_then(|config| config.user.as_deref()).unwrap_or_default();
    let pid = container.state.as_ref().and_then(|state| i32::try_from(state.pid?).ok());
    let Some(pid) = pid.filter(|pid| !user.is_empty() && *pid > 0) else { return Ok(None) };
    blocking(move || {
        let Ok(status) = Process::new(pid).and_then(|process| process.status()) else { return Ok(None) };
        Ok(within(pid, "uid_map", status.ruid).zip(within(pid, "gid_map", status.rgid)))
    })
    .await
}

/// What the container of a process calls a user or a group of the node: an engine may give containers users of their own.
fn within(pid: i32, map: &str, id: u32) -> Option<u32> {
    let users = |process: &str| fs::read_link(format!("/proc/{process}/ns/user")).ok();
    if users("self") == users(&pid.to_string()) {
        return Some(id);
    }
    mapped(&fs::read_to_string(format!("/proc/{pid}/{map}")).ok()?, id)
}

/// Reads the kernel's map: each line has the first number in the container, the node's for the same, and how many follow.
fn mapped(map: &str, id: u32) -> Option<u32> {
    map.lines().find_map(|line| {
        let numbers: Vec<u32> = line.split_whitespace().filter_map(|number| number.parse().ok()).collect();
        let [inside, outside, count] = &numbers[..] else { return None };
        id.checked_sub(*outside).filter(|further| further < count).map(|further| inside + further)
    })
}

/// The same archive, with files that belong to somebody else.
pub(crate) fn given(archive: Files, owner: Owner) -> Files {
    let (writer, given) = upload_stream::pipe();
    let incoming = SyncIoBridge::new(StreamReader::new(archive));
    tokio::task::spawn_blocking(move || {
        let mut changed = Builder::new(writer);
        if let Err(error) = copy(incoming, &mut changed, owner) {
            // Before the builder ends what it has written as if that were all.
            changed.get_mut().get_mut().break_off(error);
        }
    });
    given
}

fn copy(from: impl Read, to: &mut Builder<impl Write>, (user, group): Owner) -> io::Result<()> {
    let mut archive = Archive::new(from);
    for entry in archive.entries()? {
        let mut entry = entry?;
        let path = entry.path()?.into_owned();
        let target = entry.link_name()?.map(std::borrow::Cow::into_owned);
        let mut header = entry.header().clone();
        header.set_uid(user.into());
        header.set_gid(group.into());
        match target {
            Some(target) => to.append_link(&mut header, path, target)?,
            None => to.append_data(&mut header, path, &mut entry)?,
        }
    }
    // Whoever sends it sends what follows its end, too.
    io::copy(&mut archive.into_inner(), &mut io::sink())?;
    to.finish()?;
    to.get_mut().flush()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_has_another_number_on_the_node_is_known_by_the_containers_own() {
        let map = "         0     100000      65536\n     65536     300000         10\n";
        assert_eq!([100_070, 100_000, 300_009].map(|id| mapped(map, id)), [Some(70), Some(0), Some(65_545)]);
        assert_eq!([0, 99_999, 165_536].map(|id| mapped(map, id)), [None; 3]);
    }
}
