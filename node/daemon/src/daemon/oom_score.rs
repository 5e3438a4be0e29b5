//! Protection of the daemon from the kernel's OOM killer.
//!
//! A node whose daemon is killed loses its Services, its DNS and its vote, so the kernel must kill
//! any pod first. The score is the kubelet's, just below that of pod sandboxes. Containers do not
//! inherit it, because their runtime gives them their own.

use std::{fs, io, path::Path};

const SCORE_FILE: &str = "/proc/self/oom_score_adj";
const DAEMON_SCORE: i32 = -999;
const DEFAULT_SCORE: i32 = 0;

/// Lowers the OOM score of this process. Without `CAP_SYS_RESOURCE`, it keeps its score.
pub fn protect_daemon() {
    if let Err(error) = lower_score() {
        tracing::warn!(%error, "failed to lower the daemon's oom_score_adj, which needs CAP_SYS_RESOURCE");
    }
}

/// Gives up the protection that this process has inherited from the daemon.
pub fn drop_protection() {
    if let Err(error) = raise_score(Path::new(SCORE_FILE)) {
        tracing::warn!(%error, "failed to reset the oom_score_adj that was inherited from the daemon");
    }
}

fn raise_score(file: &Path) -> io::Result<()> {
    if read_score(file)? < DEFAULT_SCORE { fs::write(file, DEFAULT_SCORE.to_string()) } else { Ok(()) }
}

fn lower_score() -> io::Result<()> {
    if score()? > DAEMON_SCORE { fs::write(SCORE_FILE, DAEMON_SCORE.to_string()) } else { Ok(()) }
}

fn score() -> io::Result<i32> {
    read_score(Path::new(SCORE_FILE))
}

fn read_score(file: &Path) -> io::Result<i32> {
    fs::read_to_string(file)?.trim().parse().map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_negative_score_is_reset() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (inherited, expected) in [("-999\n", 0), ("0\n", 0), ("500\n", 500)] {
            fs::write(file.path(), inherited).unwrap();
            raise_score(file.path()).unwrap();
            assert_eq!(read_score(file.path()).unwrap(), expected, "{inherited}");
        }
    }

    #[test]
    fn score_is_lowered_unless_kernel_denies_it() {
        let before = score().unwrap();
        match lower_score() {
            Ok(()) => assert_eq!(score().unwrap(), before.min(-999)),
            Err(error) => assert_eq!((error.kind(), score().unwrap()), (io::ErrorKind::PermissionDenied, before)),
        }
    }
}
