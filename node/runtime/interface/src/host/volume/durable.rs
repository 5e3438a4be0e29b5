//! Files and directories below the agent's directory that must survive a power cut.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    path::Path,
};

/// Writes a small file below `dir` and syncs it. A power cut during the call can leave it empty.
pub(crate) fn write(dir: &Path, path: &Path, contents: &[u8]) -> io::Result<()> {
    if let Some(parent) = path.parent() {
        fs::create_dir_all(parent)?;
    }
    let mut file = File::create(path)?;
    file.write_all(contents)?;
    sync_with_parents(dir, path)
}

/// Syncs `path`, and the directories up to the one that contains `dir`, because any of them may be
/// new.
pub(crate) fn sync_with_parents(dir: &Path, path: &Path) -> io::Result<()> {
    let inside = path.ancestors().take_while(|ancestor| ancestor.starts_with(dir));
    let container = dir.parent().filter(|parent| !parent.as_os_str().is_empty());
    inside.chain(container).try_for_each(|entry| File::open(entry)?.sync_all())
}
