//! The mounts of a process, from its `mountinfo` file in `/proc`.

use std::{
    ffi::OsString,
    fs::{self, File},
    io,
    os::{fd::AsRawFd as _, unix::ffi::OsStringExt as _},
    path::{Path, PathBuf},
};

/// The types of the file systems whose data is on another machine. `autofs` stands for one that is not mounted yet.
const NETWORK_TYPES: &str = "9p afs autofs ceph cifs davfs fuse.ceph-fuse fuse.davfs fuse.gcsfuse fuse.glusterfs \
    fuse.juicefs fuse.rclone fuse.s3fs fuse.sshfs glusterfs lustre nfs nfs4 smb3 virtiofs";

/// One mount.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mount {
    /// The kernel's ID of the mount.
    pub id: u64,
    /// The ID of the mount that has the mount point.
    pub parent: u64,
    /// The number of the file system's device, as `MAJOR:MINOR`.
    pub device: String,
    /// The mounted path within its file system, which is `/` except for a bind mount.
    pub root: PathBuf,
    /// The mount point, with symbolic links resolved. A later mount may hide it.
    pub mount_point: PathBuf,
    /// Whether mounts below it propagate to its peers, and theirs to it.
    pub is_shared: bool,
    /// Whether its data is on another machine.
    pub is_network: bool,
}

/// Lists the mounts of this process. It does not access the mounted file systems, which may hang.
///
/// # Errors
/// Fails if `/proc` cannot be read.
pub fn read() -> io::Result<Vec<Mount>> {
    Ok(parse(&fs::read("/proc/self/mountinfo")?))
}

/// Lists the mounts that another process sees.
///
/// # Errors
/// Fails if the process has exited or cannot be inspected.
pub fn of_process(pid: u32) -> io::Result<Vec<Mount>> {
    Ok(parse(&fs::read(format!("/proc/{pid}/mountinfo"))?))
}

/// Returns the mount that `directory` is on.
///
/// # Errors
/// Fails if the directory or `/proc` cannot be read.
pub fn containing(directory: &Path) -> io::Result<Mount> {
    // Paths alone do not tell which of several overlapping mounts is visible.
    let opened = File::open(directory)?;
    let details = fs::read_to_string(format!("/proc/self/fdinfo/{}", opened.as_raw_fd()))?;
    let id = details.lines().find_map(|line| line.strip_prefix("mnt_id:")?.trim().parse::<u64>().ok());
    let found = read()?.into_iter().find(|mount| Some(mount.id) == id);
    found.ok_or_else(|| io::Error::other("its mount is not listed in /proc/self/mountinfo"))
}

/// Returns the innermost of `mounts` above a path without symbolic links. It accesses no file system.
#[must_use]
pub fn above<'a>(mounts: &'a [Mount], path: &Path) -> Option<&'a Mount> {
    // Of several mounts on one mount point, the last is the maximum and hides the others.
    let containing = mounts.iter().filter(|mount| path.starts_with(&mount.mount_point));
    containing.max_by_key(|mount| mount.mount_point.as_os_str().len())
}

/// Parses lines such as `36 35 98:0 /root /mnt rw shared:1 - ext4 /dev/sda1 rw`.
fn parse(table: &[u8]) -> Vec<Mount> {
    table.split(|byte| *byte == b'\n').filter_map(parse_line).collect()
}

fn parse_line(line: &[u8]) -> Option<Mount> {
    let mut fields = line.split(|byte| *byte == b' ');
    let id = std::str::from_utf8(fields.next()?).ok()?.parse().ok()?;
    let parent = std::str::from_utf8(fields.next()?).ok()?.parse().ok()?;
    let device = std::str::from_utf8(fields.next()?).ok()?.to_owned();
    let root = OsString::from_vec(unescaped(fields.next()?)).into();
    let mount_point = OsString::from_vec(unescaped(fields.next()?)).into();
    let optional: Vec<&[u8]> = fields.by_ref().take_while(|field| *field != b"-").collect();
    let is_shared = optional.iter().any(|field| field.starts_with(b"shared:"));
    let is_network = fields.next().is_some_and(|kind| NETWORK_TYPES.split(' ').any(|known| known.as_bytes() == kind));
    Some(Mount { id, parent, device, root, mount_point, is_shared, is_network })
}

/// Unescapes a field, in which whitespace and backslashes are written as `\` and three octal digits.
fn unescaped(mut field: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    while let [byte, rest @ ..] = field {
        let digits = rest.get(..3).filter(|_| *byte == b'\\').and_then(|digits| std::str::from_utf8(digits).ok());
        let written = digits.and_then(|digits| u8::from_str_radix(digits, 8).ok());
        bytes.push(written.unwrap_or(*byte));
        field = if written.is_some() { &rest[3..] } else { rest };
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_optional_fields_make_a_mount_shared() {
        let table = b"22 1 8:1 / / rw master:2 shared:1 - ext4 /dev/sda1 rw\n\
            36 22 0:5 /c\\040d /a\\040b rw master:1 - nfs shared:/export rw\n";
        let expected = [
            Mount {
                id: 22,
                parent: 1,
                device: "8:1".into(),
                root: "/".into(),
                mount_point: "/".into(),
                is_shared: true,
                is_network: false,
            },
            Mount {
                id: 36,
                parent: 22,
                device: "0:5".into(),
                root: "/c d".into(),
                mount_point: "/a b".into(),
                is_shared: false,
                is_network: true,
            },
        ];
        assert_eq!(parse(table), expected);
    }

    #[test]
    fn path_belongs_to_the_last_of_the_innermost_mounts() {
        let table = b"1 0 8:1 / / rw - ext4 /dev/sda1 rw\n2 1 0:5 / /mnt/a rw - autofs systemd rw\n\
            3 2 8:2 / /mnt/a rw shared:1 - xfs /dev/sda2 rw\n4 1 0:6 / /mnt/nas rw - nfs4 nas:/ rw\n";
        let mounts = parse(table);
        let found = |path: &str| above(&mounts, Path::new(path)).map(|mount| (mount.id, mount.is_network));
        let expected = [(1, false), (3, false), (4, true)].map(Some);
        assert_eq!(["/mnt/ab", "/mnt/a/b", "/mnt/nas"].map(found), expected);
    }

    #[test]
    fn mount_points_are_unescaped() {
        let table = b"22 1 8:1 / / rw - ext4 /dev/sda1 rw\n36 22 0:5 / /srv/a\\040b\\134c\xff rw - tmpfs none rw\n";
        let names: Vec<_> =
            parse(table).into_iter().map(|mount| mount.mount_point.into_os_string().into_vec()).collect();
        assert_eq!(names, [b"/".to_vec(), b"/srv/a b\\c\xff".to_vec()]);
    }

    #[test]
    fn mounts_of_a_process_are_found_by_its_id() {
        let mounts = of_process(std::process::id()).unwrap();
        assert!(mounts.iter().any(|mount| mount.mount_point == Path::new("/proc")));
    }

    #[test]
    fn directory_is_on_the_innermost_mount() {
        assert_eq!(containing(Path::new("/proc/self")).unwrap().mount_point, Path::new("/proc"));
    }
}
