//! What else is mounted below a volume: by containers that may mount things on their node, or by people.
//!
//! Invariant: it is unmounted before its place is removed, and so is never removed with that; what it came from stays mounted.

use std::{
    ffi::OsString,
    fs, io,
    os::unix::ffi::OsStringExt as _,
    path::{Path, PathBuf},
};

use nix::{
    errno::Errno,
    mount::{MntFlags, MsFlags},
};

use super::present;

/// Removes a directory and all that is in it, but for what is mounted there.
pub(crate) fn remove_around(dir: &Path) -> io::Result<()> {
    // The kernel lists places without links.
    let Some(real) = present(fs::canonicalize(dir))? else { return Ok(()) };
    let mut below = places(&fs::read("/proc/self/mountinfo")?);
    below.retain(|place| *place != real && place.starts_with(&real));
    // The outermost first, with all that is mounted in it. Unmounted before that is set apart, it would go from where that came from, too.
    below.sort();
    for place in below {
        match set_apart(&place) {
            Ok(()) => nix::mount::umount2(&place, MntFlags::MNT_DETACH)?,
            // It went with what it lay below.
            Err(Errno::EINVAL | Errno::ENOENT) => {}
            Err(error) => return Err(error.into()),
        }
    }
    present(fs::remove_dir_all(dir)).map(drop)
}

/// Keeps what is unmounted below a path from being unmounted where it came from, too.
pub(crate) fn set_apart(place: &Path) -> nix::Result<()> {
    spread(place, MsFlags::MS_PRIVATE)
}

/// Has what is mounted where a mount came from appear below it, and nothing the other way.
pub(crate) fn follow(place: &Path) -> nix::Result<()> {
    spread(place, MsFlags::MS_SLAVE)
}

fn spread(place: &Path, how: MsFlags) -> nix::Result<()> {
    nix::mount::mount(None::<&str>, place, None::<&str>, how | MsFlags::MS_REC, None::<&str>)
}

/// Where something is mounted, by the kernel's list: `36 35 98:0 /root /place rw …`.
fn places(listed: &[u8]) -> Vec<PathBuf> {
    let fields = listed.split(|byte| *byte == b'\n').filter_map(|line| line.split(|byte| *byte == b' ').nth(4));
    fields.map(|field| OsString::from_vec(unescaped(field)).into()).collect()
}

/// A field of the list, in which white space and backslashes are written as `\` and three octal digits.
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
    fn places_are_read_as_they_are_whatever_is_in_their_names() {
        let listed = b"22 1 8:1 / / rw - ext4 /dev/sda1 rw\n36 22 0:5 / /srv/a\\040b\\134c\xff rw - tmpfs none rw\n";
        let names = places(listed).into_iter().map(|place| place.into_os_string().into_vec()).collect::<Vec<_>>();
        assert_eq!(names, [b"/".to_vec(), b"/srv/a b\\c\xff".to_vec()]);
    }

    #[test]
    fn what_is_mounted_in_a_share_stays_there_when_a_volume_goes_in_which_the_share_is_mounted() {
        let dir = tempfile::tempdir().unwrap();
        let [share, disk, volume] = ["share", "disk", "volume"].map(|name| dir.path().join(name));
        for made in [&share.join("disk"), &disk, &volume.join("share")] {
            fs::create_dir_all(made).unwrap();
        }
        fs::write(disk.join("kept"), "1").unwrap();
        let bind = |from: &Path, to: &Path| {
            let flags = MsFlags::MS_BIND | MsFlags::MS_REC;
            nix::mount::mount(Some(from), to, None::<&str>, flags, None::<&str>).unwrap();
        };
        // As the file systems of a machine are.
        bind(&share, &share);
        nix::mount::mount(None::<&str>, &share, None::<&str>, MsFlags::MS_SHARED, None::<&str>).unwrap();
        bind(&disk, &share.join("disk"));
        bind(&share, &volume.join("share"));
        assert!(volume.join("share/disk/kept").exists());
        remove_around(&volume).unwrap();
        let stays = share.join("disk/kept").exists();
        nix::mount::umount2(&share, MntFlags::MNT_DETACH).unwrap();
        assert!(stays && !volume.exists());
    }
}
