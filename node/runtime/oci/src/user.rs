//! Resolution of a container's user and groups from its image's `/etc/passwd` and `/etc/group`.
//!
//! The image is untrusted: its links resolve inside its root, and only regular files are opened.

use std::{
    collections::BTreeSet,
    fs::File,
    io::{self, Read as _},
    os::fd::{AsFd, AsRawFd as _, BorrowedFd, OwnedFd},
    path::{Path, PathBuf},
};

use rustix::{
    fs::{FileType, Mode, OFlags, ResolveFlags},
    io::Errno,
};

use crate::error::abbreviate;

const PASSWD: &str = "/etc/passwd";
const GROUP: &str = "/etc/group";
const MAX_FILE_BYTES: u64 = 4 << 20;
/// The limit of Kubernetes and runc. It also excludes -1, with which `setresuid` would keep root.
const MAX_ID: u32 = i32::MAX.unsigned_abs();
/// The kernel's `NGROUPS_MAX`.
const MAX_GROUPS: usize = 65_536;
/// `openat2` gives up on `..` if anything on the host is renamed or mounted at the same time.
const OPEN_ATTEMPTS: usize = 32;

/// The identity of a process. The default is root.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct User {
    /// The user ID.
    pub uid: u32,
    /// The primary group.
    pub gid: u32,
    /// The supplementary groups.
    pub groups: BTreeSet<u32>,
    /// The home directory, if the image names one.
    pub home: Option<String>,
}

impl User {
    pub(crate) fn has_valid_ids(&self) -> bool {
        [self.uid, self.gid].iter().chain(&self.groups).all(|id| *id <= MAX_ID)
    }
}

/// The identity that a container asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct UserRequest<'a> {
    /// `user` or `user:group`, by name or ID. An empty user means root.
    pub user: &'a str,
    /// Supplementary groups by name or ID.
    pub groups: &'a [String],
    /// Whether it also gets the groups that list the user as a member.
    pub memberships: Memberships,
}

/// When a user gets the groups that list it as a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Memberships {
    /// As with Docker, and for the `USER` of an image.
    #[default]
    UnlessGroupIsNamed,
    /// As with `supplementalGroupsPolicy: Merge`.
    Always,
    /// As with `supplementalGroupsPolicy: Strict`.
    Never,
}

/// A failure to determine a container's identity.
#[derive(Debug, thiserror::Error)]
pub enum UserError {
    /// An account file cannot be read.
    #[error("failed to read the image's {path}")]
    Read {
        /// The path in the image.
        path: &'static str,
        /// The cause.
        source: io::Error,
    },
    /// An account file is a directory, a device, a socket or a pipe.
    #[error("the image's {0} is not a regular file")]
    NotRegular(&'static str),
    /// An account file is too large.
    #[error("the image's {0} exceeds {MAX_FILE_BYTES} bytes")]
    TooLarge(&'static str),
    /// The image has no user of this name.
    #[error("user {0:?} is not in the image's /etc/passwd")]
    UnknownUser(String),
    /// The image has no group of this name.
    #[error("group {0:?} is not in the image's /etc/group")]
    UnknownGroup(String),
    /// An ID is out of range.
    #[error("invalid user or group ID {0:?}: must be a number from 0 to {MAX_ID}")]
    InvalidId(String),
    /// The kernel would reject the list of groups.
    #[error("the user is in more than {MAX_GROUPS} groups")]
    TooManyGroups,
}

/// The account files of an image.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Accounts {
    pub(crate) passwd: String,
    pub(crate) group: String,
}

struct PasswdEntry<'a> {
    name: &'a str,
    uid: &'a str,
    gid: &'a str,
    home: &'a str,
}

struct GroupEntry<'a> {
    name: &'a str,
    gid: &'a str,
    members: &'a str,
}

/// The place of `/etc/passwd` or `/etc/group`, which a volume may provide.
#[derive(Debug)]
pub struct AccountFile {
    /// The directory that no link may leave.
    pub root: OwnedFd,
    /// The path below it.
    pub path: PathBuf,
}

impl Accounts {
    /// Reads the files below an open root directory. A missing file counts as empty.
    ///
    /// # Errors
    /// If a file is unreadable, not regular or too large.
    pub fn read(root: impl AsFd) -> Result<Self, UserError> {
        let read = |name| read_file(root.as_fd(), Path::new(name), name);
        Ok(Self { passwd: read(PASSWD)?, group: read(GROUP)? })
    }

    /// Like [`Self::read`], for files in different places.
    ///
    /// # Errors
    /// If a file is unreadable, not regular or too large.
    pub fn read_files(passwd: &AccountFile, group: &AccountFile) -> Result<Self, UserError> {
        let read = |file: &AccountFile, name| read_file(file.root.as_fd(), &file.path, name);
        Ok(Self { passwd: read(passwd, PASSWD)?, group: read(group, GROUP)? })
    }

    /// Resolves a request. A number is always an ID, so that an image cannot make `1000` a name for root.
    ///
    /// # Errors
    /// If a name is unknown, an ID is out of range, or there are too many groups.
    pub fn resolve(&self, request: &UserRequest<'_>) -> Result<User, UserError> {
        let (user, group) = request.user.split_once(':').unwrap_or((request.user, ""));
        let user = if user.is_empty() { "0" } else { user };
        let (uid, entry) = if is_number(user) {
            let uid = parse_id(user)?;
            (uid, self.users().find(|entry| entry.uid.parse() == Ok(uid)))
        } else {
            let entry = self.users().find(|entry| entry.name == user);
            let entry = entry.ok_or_else(|| UserError::UnknownUser(abbreviate(user)))?;
            (parse_id(entry.uid)?, Some(entry))
        };
        let gid = match &entry {
            _ if !group.is_empty() => self.group_id(group)?,
            Some(entry) => parse_id(entry.gid)?,
            None => 0,
        };

        // With the primary group in this list, a setgid program cannot shed a group that denies access.
        let mut groups = BTreeSet::from([gid]);
        for name in request.groups {
            groups.insert(self.group_id(name)?);
        }
        let uses_memberships = match request.memberships {
            Memberships::UnlessGroupIsNamed => group.is_empty(),
            Memberships::Always => true,
            Memberships::Never => false,
        };
        if let Some(entry) = entry.as_ref().filter(|_| uses_memberships) {
            for group in self.groups().filter(|group| group.members.split(',').any(|name| name == entry.name)) {
                groups.insert(parse_id(group.gid)?);
            }
        }
        if groups.len() > MAX_GROUPS {
            return Err(UserError::TooManyGroups);
        }
        let home = entry.map(|entry| entry.home).filter(|home| !home.is_empty());
        Ok(User { uid, gid, groups, home: home.map(str::to_owned) })
    }

    fn group_id(&self, group: &str) -> Result<u32, UserError> {
        if is_number(group) {
            return parse_id(group);
        }
        let entry = self.groups().find(|entry| entry.name == group);
        parse_id(entry.ok_or_else(|| UserError::UnknownGroup(abbreviate(group)))?.gid)
    }

    fn users(&self) -> impl Iterator<Item = PasswdEntry<'_>> {
        records(&self.passwd).map(|[name, _password, uid, gid, _comment, home]| PasswdEntry { name, uid, gid, home })
    }

    fn groups(&self) -> impl Iterator<Item = GroupEntry<'_>> {
        records(&self.group).map(|[name, _password, gid, members]| GroupEntry { name, gid, members })
    }
}

/// Returns the first fields of each line that has a name. Missing fields are empty.
fn records<const FIELDS: usize>(text: &str) -> impl Iterator<Item = [&str; FIELDS]> {
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with(['#', ':']));
    lines.map(|line| {
        let mut fields = line.split(':');
        std::array::from_fn(|_| fields.next().unwrap_or_default())
    })
}

/// Accepts a sign, as the integer parsers that check `runAsNonRoot` do.
fn is_number(text: &str) -> bool {
    let digits = text.strip_prefix(['+', '-']).unwrap_or(text);
    !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit())
}

fn parse_id(text: &str) -> Result<u32, UserError> {
    text.parse().ok().filter(|id| *id <= MAX_ID).ok_or_else(|| UserError::InvalidId(abbreviate(text)))
}

/// Reads the file at `source`, which the container knows as `path`.
fn read_file(root: BorrowedFd<'_>, source: &Path, path: &'static str) -> Result<String, UserError> {
    let failed = |source: io::Error| UserError::Read { path, source };
    let handle = match locate(root, source) {
        Ok(handle) => handle,
        Err(Errno::NOENT | Errno::NOTDIR) => return Ok(String::new()),
        Err(errno) => return Err(failed(errno.into())),
    };
    let status = rustix::fs::fstat(&handle).map_err(|errno| failed(errno.into()))?;
    if FileType::from_raw_mode(status.st_mode) != FileType::RegularFile {
        return Err(UserError::NotRegular(path));
    }
    // This opens the inode that was checked, whatever its path names by now.
    let file = File::open(format!("/proc/self/fd/{}", handle.as_raw_fd())).map_err(failed)?;
    let mut bytes = Vec::new();
    file.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes).map_err(failed)?;
    if bytes.len() as u64 > MAX_FILE_BYTES {
        return Err(UserError::TooLarge(path));
    }
    // Comment fields may be in any encoding.
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Finds a file without opening it, because opening a device has effects and opening a pipe blocks.
fn locate(root: BorrowedFd<'_>, path: &Path) -> Result<OwnedFd, Errno> {
    let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
    for _ in 0..OPEN_ATTEMPTS {
        match rustix::fs::openat2(root, path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty(), resolve) {
            Err(Errno::AGAIN) => {}
            outcome => return outcome,
        }
    }
    Err(Errno::AGAIN)
}

#[cfg(test)]
mod tests;
