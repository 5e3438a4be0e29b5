//! The data of volumes in place, which is at a path of the user's and perhaps on another file system.
//!
//! New data is staged on its file system if possible. It replaces the entries of the directory, and not the directory itself,
//! which may be a mount point, or be mounted by the container of another project.
//!
//! Invariant: an entry is complete wherever it has its name, and the marker is written between the departure of the
//! last old entry and the arrival of the first new one. Each function can therefore be repeated after a power cut.

use std::{
    collections::BTreeSet,
    ffi::{OsStr, OsString},
    fs, io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use quorate_fs::{atomic_file, if_exists, mount_table};
use quorate_storage::in_place::InPlace;

use super::{DISPLACED, Fate, Layout, WorkDir, component, exists, write};
use crate::{disk::Space, error::VolumeError, files, files::WORKSPACE};

/// The directory beside an entry that holds it while it is copied from another file system, or deleted.
const TRANSIT: &str = ".quorate-transit";

/// The size of the blocks that `find` counts.
const BLOCK_SIZE: u64 = 512;

/// Maximum length of a chain of symbolic links, as in Linux.
const MAX_LINKS: usize = 40;

/// The directory in a work directory with the copies of the claims that are a list of files.
const GATHERED: &str = "gathered";

impl Layout {
    /// Returns the directory from which an operation reads a volume in place. That of a list of files is a copy,
    /// which [`gather`] fills.
    ///
    /// # Errors
    /// Fails if the directory is missing, or cannot be read as a whole.
    pub async fn readable(&self, work: &WorkDir, name: &str, place: &InPlace) -> Result<PathBuf, VolumeError> {
        let directory = self.resolve(place).await?;
        match place.files {
            Some(_) => Ok(work.path.join(GATHERED).join(component(name)?)),
            None => Ok(directory),
        }
    }

    /// Like [`Self::install`], for a volume in place. Its ordinary directory stays empty.
    ///
    /// # Errors
    /// Fails if there is no staged copy, if a file system lacks the room, or if an entry cannot be moved.
    pub async fn install_in_place(
        &self,
        work: &WorkDir,
        name: &str,
        place: &InPlace,
        marker: &str,
        fate: Fate,
    ) -> Result<(), VolumeError> {
        if self.is_installed(work, name, marker).await? {
            return write(&self.made.join(name), "").await;
        }
        let staged = work.staged(name)?;
        if !inspect(&staged).await?.is_some_and(|found| found.is_dir()) {
            return Err(VolumeError::io("find the directory", &staged)(io::ErrorKind::NotFound.into()));
        }
        // The volume of a parent directory may have brought a link to it.
        let target = follow_links(Path::new(&place.directory)).await?;
        let is_new = !exists(&target).await?;
        create_directory(&target).await?;
        let directory = self.resolve(place).await?;
        // A list of files does not own its directory, unless it has created it.
        if is_new {
            copy_attributes(work, &staged, &directory).await?;
        }
        if self.marker(name).await?.as_deref() != Some(marker) {
            let displaced = match fate {
                Fate::Delete => work.path.join(DISPLACED).join(name),
                Fate::Keep => self.kept(name, &work.id).await?,
            };
            Box::pin(displace(work, place, &directory, &staged, &displaced)).await?;
            if fate == Fate::Keep && exists(&displaced).await? {
                let path = displaced.display();
                tracing::warn!(directory = place.directory, %path, "kept old data; delete it if it is not needed");
            }
            self.mark(name, marker).await?;
        }
        if let Some(listed) = &place.files {
            for file in listed {
                Box::pin(move_file(work, &staged.join(file), &follow_links(&directory.join(file)).await?)).await?;
            }
        } else {
            Box::pin(move_contents(work, &staged, &directory)).await?;
            copy_attributes(work, &staged, &directory).await?;
        }
        create_directory(&self.volume(name)?).await?;
        files::sync(&directory).await?;
        // One rename ends the installation, because a part of the staged copy would be installed again.
        discard(&staged).await?;
        write(&self.made.join(name), "").await
    }

    /// Copies the present `files` in the root of a volume in place over those of its staged copy, so that they outlast its
    /// installation. Once that has marked the volume, the root has the staged ones.
    ///
    /// # Errors
    /// Fails if a file cannot be copied.
    pub async fn carry_over(
        &self,
        work: &WorkDir,
        name: &str,
        place: &InPlace,
        marker: &str,
        files: &[String],
    ) -> Result<(), VolumeError> {
        if place.files.is_some() || self.marker(name).await?.as_deref() == Some(marker) {
            return Ok(());
        }
        // A longer path could lead through a link that a container has made.
        for file in files.iter().filter(|file| Path::new(file).file_name() == Some(OsStr::new(file))) {
            let present = Path::new(&place.directory).join(file);
            if inspect(&present).await?.is_some_and(|found| !found.is_dir()) {
                let staged = work.staged(name)?.join(file);
                files::remove(&staged).await?;
                work.program("cp", &["--archive", "--no-target-directory", "--"])
                    .arg(present)
                    .arg(staged)
                    .run()
                    .await?;
            }
        }
        files::sync(work.path()).await
    }

    /// Makes the files that a volume in place has its data, instead of the copy that `marker` stands for. Returns `false`
    /// if it has at most directories, or if the installation of that copy has begun.
    ///
    /// # Errors
    /// Fails if its paths cannot be read.
    pub async fn adopt_files(
        &self,
        work: &WorkDir,
        name: &str,
        place: &InPlace,
        marker: &str,
    ) -> Result<bool, VolumeError> {
        if self.marker(name).await?.as_deref() == Some(marker) {
            return Ok(false);
        }
        for path in place.paths() {
            if !exists(&path).await? {
                continue;
            }
            let first_file = ["-name", WORKSPACE, "-prune", "-o", "!", "-type", "d", "-printf", "found", "-quit"];
            if !work.program("find", &["-H"]).arg(path).args(first_file).run().await?.stdout.is_empty() {
                create_directory(&self.volume(name)?).await?;
                write(&self.made.join(name), "").await?;
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the directory of a volume in place without symbolic links.
    ///
    /// # Errors
    /// Fails if it is missing, or cannot be read as a whole.
    pub async fn resolve(&self, place: &InPlace) -> Result<PathBuf, VolumeError> {
        let given = Path::new(&place.directory);
        let found = files::blocking("inspect", given, |path| if_exists(path.canonicalize())).await?;
        let directory = found.ok_or_else(|| VolumeError::Missing(given.to_owned()))?;
        let own_paths = InPlace { directory: directory.display().to_string(), files: place.files.clone() }.paths();
        let data_dir = files::blocking("inspect", &self.data_dir, Path::canonicalize).await?;
        if own_paths.iter().any(|path| path.starts_with(&data_dir) || data_dir.starts_with(path)) {
            return Err(VolumeError::OverlapsDataDirectory(directory));
        }
        let mounts = files::blocking("list the mounts in", &directory, |_| mount_table::read()).await?;
        let is_inside = |point: &Path| point != directory && own_paths.iter().any(|path| point.starts_with(path));
        match mounts.into_iter().find(|mount| is_inside(&mount.mount_point)) {
            Some(mount) => Err(VolumeError::NestedMount(mount.mount_point)),
            None => Ok(directory),
        }
    }
}

/// Makes `copy` a directory with the present state of a list of files, unless it already is. A file that is missing is
/// left out, and a listed link is followed, as a bind mount follows it.
///
/// # Errors
/// Fails if a file cannot be read, or the copy does not fit.
pub async fn gather(work: &WorkDir, place: &InPlace, copy: &Path) -> Result<(), VolumeError> {
    let Some(listed) = &place.files else { return Ok(()) };
    let directory = Path::new(&place.directory);
    let mut present = Vec::new();
    for file in listed {
        if exists(&directory.join(file)).await? {
            present.push(Path::new(".").join(file));
        }
    }
    let mut state = String::new();
    if !present.is_empty() {
        let find = work.program("find", &["-H"]).args(present.clone()).args(["-printf", "%b %i %C@ %s\n"]);
        state = find.current_dir(directory).run().await?.stdout;
    }
    let mut state_file = copy.as_os_str().to_owned();
    state_file.push(".state");
    let state_file = PathBuf::from(state_file);
    let copied = files::blocking("read", &state_file, |file| if_exists(fs::read_to_string(file))).await?;
    if copied.as_ref() == Some(&state) && exists(copy).await? {
        return Ok(());
    }
    super::remove_file(&state_file).await?;
    files::remove(copy).await?;
    create_directory(copy).await?;
    copy_attributes(work, directory, copy).await?;
    if !present.is_empty() {
        let blocks = state.lines().filter_map(|line| line.split(' ').next()?.parse::<u64>().ok());
        Space::measure(copy).await?.admit(blocks.fold(0, u64::saturating_add).saturating_mul(BLOCK_SIZE))?;
        let options = ["--archive", "-H", "--reflink=auto", "--parents", "--target-directory"];
        let program = work.program("cp", &options).arg(copy).arg("--").args(present).current_dir(directory);
        program.run().await?;
        files::sync(copy).await?;
    }
    write(&state_file, &state).await
}

/// Moves the old data in `directory` to `displaced`, once it is known that there is room for the exchange.
async fn displace(
    work: &WorkDir,
    place: &InPlace,
    directory: &Path,
    staged: &Path,
    displaced: &Path,
) -> Result<(), VolumeError> {
    // The old paths, each with the place that it gets.
    let mut old = Vec::new();
    for file in place.files.iter().flatten() {
        let path = follow_links(&directory.join(file)).await?;
        // A file that the backup lacks has been added to the project since, and nothing would replace it.
        if inspect(&staged.join(file)).await?.is_some() && inspect(&path).await?.is_some() {
            old.push((path, displaced.join(file)));
        }
    }
    if place.files.is_none() && !names_in(directory).await?.is_empty() {
        old.push((directory.to_owned(), displaced.to_owned()));
    }
    if device(directory).await? != device(staged).await? {
        let mut old_bytes = 0_u64;
        for (path, _) in &old {
            old_bytes = old_bytes.saturating_add(files::usage(path).await?);
        }
        Space::measure(work.path()).await?.admit(old_bytes)?;
        let growth = files::usage(staged).await?.saturating_sub(old_bytes);
        let free = Space::measure(directory).await?.free_bytes;
        if growth > free {
            return Err(VolumeError::NoRoomInPlace { directory: directory.to_owned(), free, needed: growth });
        }
    }
    for (from, to) in &old {
        create_directory(displaced).await?;
        // An undo gives them back to the directory.
        copy_attributes(work, directory, displaced).await?;
        match place.files {
            Some(_) => Box::pin(move_file(work, from, to)).await?,
            None => Box::pin(move_contents(work, from, to)).await?,
        }
    }
    Ok(())
}

/// Moves the entries of one directory into another durably. An entry that both have is complete in both, and is left by
/// an interrupted attempt.
async fn move_contents(work: &WorkDir, from: &Path, to: &Path) -> Result<(), VolumeError> {
    let (leaving, arriving) = (from.join(TRANSIT), to.join(TRANSIT));
    files::remove(&leaving).await?;
    files::remove(&arriving).await?;
    let names = names_in(from).await?;
    let mut repeated = names_in(to).await?;
    repeated.retain(|name| names.contains(name));
    rename_all(to, &arriving, &repeated).await?;
    files::remove(&arriving).await?;
    match rename_all(from, to, &names).await {
        Err(VolumeError::Io { error, .. }) if error.kind() == io::ErrorKind::CrossesDevices => {}
        renamed => return renamed,
    }
    // One copy of the whole tree keeps the hard links between its entries.
    copy(work, from, &arriving).await?;
    rename_all(&arriving, to, &names).await?;
    rename_all(from, &leaving, &names).await?;
    files::remove(&arriving).await?;
    files::remove(&leaving).await
}

/// Like [`move_contents`], for one file or directory, which need not exist.
async fn move_file(work: &WorkDir, from: &Path, to: &Path) -> Result<(), VolumeError> {
    if inspect(from).await?.is_none() {
        return discard(from).await;
    }
    create_directory(to.parent().unwrap_or(to)).await?;
    discard(to).await?;
    match rename_entry(from, to).await {
        Err(VolumeError::Io { error, .. }) if error.kind() == io::ErrorKind::CrossesDevices => {}
        renamed => return renamed,
    }
    let transit = to.with_file_name(TRANSIT);
    create_directory(&transit).await?;
    copy(work, from, &transit.join("entry")).await?;
    rename_entry(&transit.join("entry"), to).await?;
    files::remove(&transit).await?;
    discard(from).await
}

/// Copies a file or a directory to a new path durably.
async fn copy(work: &WorkDir, from: &Path, to: &Path) -> Result<(), VolumeError> {
    let options = ["--archive", "--reflink=auto", "--no-target-directory", "--"];
    work.program("cp", &options).arg(from).arg(to).run().await?;
    files::sync(to.parent().unwrap_or(to)).await
}

/// Returns the entries of a directory besides [`TRANSIT`] and [`WORKSPACE`].
async fn names_in(directory: &Path) -> Result<BTreeSet<OsString>, VolumeError> {
    files::blocking("list", directory, |directory| {
        let names = fs::read_dir(directory)?.map(|entry| Ok(entry?.file_name()));
        let mut names = names.collect::<io::Result<BTreeSet<OsString>>>()?;
        names.remove(OsStr::new(TRANSIT));
        names.remove(OsStr::new(WORKSPACE));
        Ok(names)
    })
    .await
}

/// Renames entries of one directory into another, which is created if necessary, and syncs both.
async fn rename_all(from: &Path, to: &Path, names: &BTreeSet<OsString>) -> Result<(), VolumeError> {
    if names.is_empty() {
        return Ok(());
    }
    create_directory(to).await?;
    let (to, names) = (to.to_owned(), names.clone());
    files::blocking("rename the entries of", from, move |from| {
        names.iter().try_for_each(|name| fs::rename(from.join(name), to.join(name)))?;
        fs::File::open(to)?.sync_all()?;
        fs::File::open(from)?.sync_all()
    })
    .await
}

/// Returns the path to which a chain of symbolic links leads, whether or not that exists. A bind mount follows them too.
async fn follow_links(path: &Path) -> Result<PathBuf, VolumeError> {
    files::blocking("follow", path, |path| {
        let mut path = path.to_owned();
        for _ in 0..MAX_LINKS {
            if !path.is_symlink() {
                return Ok(path);
            }
            path = path.parent().unwrap_or(&path).join(fs::read_link(&path)?);
        }
        Err(io::Error::other(format!("it leads through more than {MAX_LINKS} symbolic links")))
    })
    .await
}

/// Deletes a file or a directory, which loses its name first. Also deletes what an interrupted attempt has left.
async fn discard(path: &Path) -> Result<(), VolumeError> {
    let transit = path.with_file_name(TRANSIT);
    if exists(&transit).await? {
        files::remove(&transit).await?;
    }
    if inspect(path).await?.is_none() {
        return Ok(());
    }
    create_directory(&transit).await?;
    rename_entry(path, &transit.join("entry")).await?;
    files::remove(&transit).await
}

/// Unlike the rename of a volume, this does not open the entry, which can be a link or a pipe.
async fn rename_entry(from: &Path, to: &Path) -> Result<(), VolumeError> {
    let to = to.to_owned();
    files::blocking("rename", from, move |from| {
        fs::rename(from, &to)?;
        atomic_file::sync_parent(&to)?;
        atomic_file::sync_parent(from)
    })
    .await
}

/// Gives a directory the owner, the mode and the ACLs of another. PostgreSQL, for one, checks the first two.
async fn copy_attributes(work: &WorkDir, from: &Path, to: &Path) -> Result<(), VolumeError> {
    for program in ["chown", "chmod"] {
        work.program(program, &["--reference"]).arg(from).arg("--").arg(to).run().await?;
    }
    let from = from.to_owned();
    files::blocking("set the attributes of", to, move |to| quorate_standby::attributes::copy(&from, to)).await
}

async fn create_directory(path: &Path) -> Result<(), VolumeError> {
    files::blocking("create", path, |path| atomic_file::create_directory(path, 0o755)).await
}

async fn inspect(path: &Path) -> Result<Option<fs::Metadata>, VolumeError> {
    files::blocking("inspect", path, |path| if_exists(fs::symlink_metadata(path))).await
}

/// Returns the ID of the file system that has a path.
pub(crate) async fn device(path: &Path) -> Result<u64, VolumeError> {
    files::blocking("inspect", path, |path| Ok(fs::metadata(path)?.dev())).await
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn fill(directory: &Path, files: &[(&str, &str)]) {
        for (path, text) in files {
            let path = directory.join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
    }

    /// Returns the files below a directory as `PATH=TEXT`.
    fn contents(directory: &Path) -> Vec<String> {
        let mut found = Vec::new();
        for entry in fs::read_dir(directory).unwrap().map(Result::unwrap) {
            let name = entry.file_name().into_string().unwrap();
            match fs::read_to_string(entry.path()) {
                Ok(text) => found.push(format!("{name}={text}")),
                Err(_) => found.extend(contents(&entry.path()).iter().map(|inner| format!("{name}/{inner}"))),
            }
        }
        found.sort();
        found
    }

    fn place(directory: &Path, files: Option<&str>) -> InPlace {
        InPlace::parse(directory.to_str().unwrap(), files).unwrap()
    }

    #[tokio::test]
    async fn installation_rolls_forward_on_either_file_system_and_keeps_the_old_data() {
        for other_root in [std::env::temp_dir(), PathBuf::from("/dev/shm")] {
            for completed_steps in 0..=4 {
                let (data_dir, home) = (tempfile::tempdir().unwrap(), tempfile::tempdir_in(&other_root).unwrap());
                let layout = Layout::new(data_dir.path());
                let work = layout.open_work("op").await.unwrap();
                let (staged, displaced) = (work.staged("a").unwrap(), work.path().join("displaced/a"));
                let directory = home.path();
                fill(directory, &[("base/1", "old"), ("log", "old")]);
                fill(&staged, &[("base/2", "new"), ("wal", "new")]);
                fs::set_permissions(&staged, fs::Permissions::from_mode(0o750)).unwrap();
                let inode = fs::metadata(directory).unwrap().ino();
                if completed_steps >= 1 {
                    // The copy has its name, and the original has not lost its own.
                    fill(&displaced, &[("base/1", "old"), (".quorate-transit/entry", "part")]);
                }
                if completed_steps >= 2 {
                    move_contents(&work, directory, &displaced).await.unwrap();
                }
                if completed_steps >= 3 {
                    layout.mark("a", "op-new").await.unwrap();
                    move_file(&work, &staged.join("base"), &directory.join("base")).await.unwrap();
                }
                if completed_steps >= 4 {
                    fill(directory, &[("wal", "new"), (".quorate-transit/entry", "part")]);
                }
                for _ in 0..2 {
                    layout.install_in_place(&work, "a", &place(directory, None), "op-new", Fate::Delete).await.unwrap();
                    assert_eq!(contents(directory), ["base/2=new", "wal=new"], "after step {completed_steps}");
                    assert_eq!(contents(&displaced), ["base/1=old", "log=old"], "after step {completed_steps}");
                }
                let metadata = fs::metadata(directory).unwrap();
                assert_eq!((metadata.ino(), metadata.mode() & 0o777), (inode, 0o750));

                layout.withdraw(&work, "a", "op-new", Fate::Delete).await.unwrap();
                assert_eq!(contents(directory), ["base/2=new", "wal=new"], "a move leaves the original");
            }
        }
    }

    #[tokio::test]
    async fn list_of_files_is_read_and_replaced_without_its_neighbours() {
        let (data_dir, home) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let layout = Layout::new(data_dir.path());
        let work = layout.open_work("op").await.unwrap();
        let place = place(home.path(), Some(r#"["-f", "conf/app", "later"]"#));
        fill(home.path(), &[("-f", "1"), ("conf/app", "1"), ("conf/other", "1")]);
        let copy = layout.readable(&work, "a", &place).await.unwrap();
        gather(&work, &place, &copy).await.unwrap();
        fill(home.path(), &[("-f", "22")]);
        gather(&work, &place, &copy).await.unwrap();
        assert_eq!(contents(&copy), ["-f=22", "conf/app=1"]);

        fs::rename(&copy, work.staged("a").unwrap()).unwrap();
        fill(home.path(), &[("conf/app", "3"), ("later", "3")]);
        layout.install_in_place(&work, "a", &place, "op-new", Fate::Keep).await.unwrap();
        assert_eq!(contents(home.path()), ["-f=22", "conf/app=1", "conf/other=1", "later=3"]);
        assert_eq!(contents(&layout.volumes().join(".kept/a-op")), ["-f=22", "conf/app=3"]);
    }

    #[tokio::test]
    async fn hard_links_and_the_links_of_the_user_survive_another_file_system() {
        let (data_dir, home) = (tempfile::tempdir().unwrap(), tempfile::tempdir_in("/dev/shm").unwrap());
        let layout = Layout::new(data_dir.path());
        let work = layout.open_work("op").await.unwrap();
        let staged = work.staged("a").unwrap();
        fill(&staged, &[("downloads/film", "new"), ("movies/other", "new")]);
        fs::hard_link(staged.join("downloads/film"), staged.join("movies/film")).unwrap();
        fill(&work.staged("b").unwrap(), &[(".env", "new")]);
        fill(home.path(), &[("disk/env", "old")]);
        for (link, target) in [("data", "disk/data"), (".env", "disk/env")] {
            std::os::unix::fs::symlink(target, home.path().join(link)).unwrap();
        }
        let (data, files) = (place(&home.path().join("data"), None), place(home.path(), Some(r#"[".env"]"#)));
        for (name, place) in [("a", data), ("b", files)] {
            layout.install_in_place(&work, name, &place, "op-new", Fate::Delete).await.unwrap();
        }
        assert_eq!(fs::metadata(home.path().join("disk/data/movies/film")).unwrap().nlink(), 2);
        assert_eq!(fs::read_to_string(home.path().join("disk/env")).unwrap(), "new");
        assert!(home.path().join(".env").is_symlink() && home.path().join("data").is_symlink());
    }

    #[tokio::test]
    async fn missing_directory_and_the_nodes_own_are_refused() {
        let root = tempfile::tempdir().unwrap();
        let layout = Layout::new(&root.path().join("node"));
        let work = layout.open_work("op").await.unwrap();
        let missing = layout.readable(&work, "a", &place(&root.path().join("data"), None)).await;
        assert!(matches!(missing, Err(VolumeError::Missing(_))), "{missing:?}");
        std::os::unix::fs::symlink(root.path().join("node/pods"), root.path().join("link")).unwrap();
        for directory in [root.path(), &root.path().join("link")] {
            let own = layout.readable(&work, "a", &place(directory, None)).await;
            assert!(matches!(own, Err(VolumeError::OverlapsDataDirectory(_))), "{own:?}");
        }
    }
}
