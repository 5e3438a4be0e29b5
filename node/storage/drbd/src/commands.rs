//! The commands that carry out each operation. No configuration file or `drbdadm` is involved.
//!
//! A copy is DRBD on a device-mapper layer on a loop device. The layer is always a `snapshot-origin`
//! target, which passes I/O through until a snapshot exists.

use std::{
    ffi::OsString,
    net::SocketAddr,
    path::{Path, PathBuf},
};

use crate::step::{Image, Operation};

/// The programs that the actions run, directly or through a script.
pub const PROGRAMS: &[&str] = &[
    "dmsetup",
    "drbdmeta",
    "drbdsetup",
    "e2fsck",
    "fallocate",
    "grep",
    "losetup",
    "mkdir",
    "mke2fs",
    "modprobe",
    "mount",
    "mountpoint",
    "resize2fs",
    "rm",
    "rmdir",
    "setsid",
    "sh",
    "sync",
    "timeout",
    "umount",
];

/// The kernel modules that a copy needs.
pub const MODULES: &[&str] = &["dm_mod", "dm_snapshot", "drbd", "loop"];

/// The names, paths and addresses of one volume on one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Layout {
    /// DRBD's minor number, which is unique on the node.
    pub minor: u32,
    /// The absolute path of the directory that holds only this copy. Its parent exists.
    pub directory: PathBuf,
    /// The absolute path at which the volume is mounted.
    pub mount_point: PathBuf,
    /// The address on which this node's DRBD listens.
    pub local: SocketAddr,
    /// The peer's address: the one in use for [`Operation::Disconnect`], else that in the record.
    pub remote: SocketAddr,
    /// The number of the data image's loop device, if it has one.
    pub data_loop: Option<u32>,
    /// The number of the metadata image's loop device, if it has one.
    pub metadata_loop: Option<u32>,
}

/// One part of an operation. An operation fails at the first action that fails.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Runs a program, with no shell and no input.
    Run {
        /// The program's name.
        program: &'static str,
        /// Its arguments.
        arguments: Vec<OsString>,
    },
    /// Writes a value to a file in sysfs.
    SetAttribute {
        /// The file.
        path: PathBuf,
        /// The value.
        value: &'static str,
    },
    /// Replaces a file atomically, and syncs it and its directory.
    WriteFile {
        /// The file.
        path: PathBuf,
        /// Its contents.
        text: String,
    },
    /// Sends `SIGKILL` to every process that uses the volume.
    KillUsers {
        /// The minor number of the volume's device.
        minor: u32,
    },
}

/// An operation needs a loop device that the layout lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the volume's {0:?} image has no loop device")]
pub struct NoLoopDevice(pub Image);

/// A failed disk is detached, and a primary that loses its peer freezes and calls the handler.
/// A resynchronisation keeps at most 1 MiB in flight and yields to the pods, so that it starves neither them nor
/// the links of other volumes.
const DISK_OPTIONS: [&str; 7] = [
    "--fencing=resource-and-stonith",
    "--on-io-error=detach",
    "--resync-rate=20M",
    "--c-plan-ahead=20",
    "--c-fill-target=1M",
    "--c-max-rate=50M",
    "--c-min-rate=4M",
];

/// Replication is synchronous, and an idle link is given up after about 3 s of silence. The
/// policies for a split brain keep their default, which is to disconnect.
const NET_OPTIONS: [&str; 7] = [
    "--protocol=C",
    "--cram-hmac-alg=sha256",
    "--ping-int=1",
    "--ping-timeout=20",
    "--timeout=30",
    "--ko-count=5",
    "--connect-int=2",
];

/// The images are created as zeros, so zeroing the journal and the inode tables would only send
/// zeros to the peer.
const FORMAT_OPTIONS: &str = "nodiscard,lazy_itable_init=1,lazy_journal_init=1";

/// Without `noinit_itable`, the kernel would zero the inode tables in the background.
const MOUNT_OPTIONS: &str = "nodev,errors=remount-ro,noinit_itable";

/// Replays the journal, and repairs a file system that has recorded errors. Only exit code 4 means that errors
/// are left. With another one, as for a feature that this node's version lacks, the kernel decides.
const CHECK_SCRIPT: &str =
    r#"e2fsck -p "$0" >&2; [ $? != 4 ] || { echo "run \`e2fsck $0\` on this node" >&2; exit 1; }"#;

/// `dmsetup` is not idempotent, so each use depends on the kernel's state at that moment. The script
/// is constant, and gets names and paths only as arguments.
pub(crate) const MAPPER_SCRIPT: &str = include_str!("mapper.sh");

macro_rules! run {
    ($program:literal $(, $argument:expr)* $(; $options:expr)?) => {
        Action::Run {
            program: $program,
            arguments: [$(OsString::from($argument)),*].into_iter()$(.chain($options))?.collect(),
        }
    };
}
pub(crate) use run;

/// Runs a function of [`MAPPER_SCRIPT`].
macro_rules! mapper {
    ($function:literal $(, $argument:expr)*) => {
        run!("sh", "-c", MAPPER_SCRIPT, "mapper", $function $(, $argument)*)
    };
}
pub(crate) use mapper;

/// Returns the command that loads the module, with `handler` as the program for its events. It has
/// no effect on a loaded module, so the caller compares the parameter in sysfs afterwards.
#[must_use]
pub fn load_module(handler: &Path) -> Action {
    let mut parameter = OsString::from("usermode_helper=");
    parameter.push(handler);
    // `minor_count` sizes a memory pool, and is no limit.
    run!("modprobe", "drbd", parameter, "minor_count=4")
}

/// Returns the size of the metadata for a volume: one bit per 4 KiB, and room for the fixed parts.
#[must_use]
pub fn metadata_bytes(data_bytes: u64) -> u64 {
    const MIB: u64 = 1 << 20;
    data_bytes.div_ceil(4096 * 8).next_multiple_of(MIB) + MIB
}

fn address(address: SocketAddr) -> String {
    let family = if address.is_ipv4() { "ipv4" } else { "ipv6" };
    format!("{family}:{address}")
}

fn loop_device(number: u32) -> String {
    format!("/dev/loop{number}")
}

impl Layout {
    /// Returns the path of an image.
    #[must_use]
    pub fn image(&self, image: Image) -> PathBuf {
        self.directory.join(match image {
            Image::Data => "data",
            Image::Metadata => "metadata",
        })
    }

    /// Returns the path of the file that holds the copy's generation, in decimal.
    #[must_use]
    pub fn marker(&self) -> PathBuf {
        self.directory.join("generation")
    }

    /// Returns the path of the DRBD device.
    #[must_use]
    pub fn device(&self) -> String {
        format!("/dev/drbd{}", self.minor)
    }

    /// Returns the actions of an operation, in order.
    ///
    /// # Errors
    /// If the operation needs a loop device that is not bound.
    pub fn actions(&self, operation: &Operation) -> Result<Vec<Action>, NoLoopDevice> {
        let minor = self.minor.to_string();
        Ok(match operation {
            Operation::Create { generation, bytes } => self.create(*generation, *bytes),
            Operation::BindLoop(image) => vec![self.bind_loop(*image)],
            Operation::Extend { bytes } => self.extend(*bytes)?,
            Operation::Attach => self.attach()?,
            Operation::Connect { token, discard, .. } => {
                let options = NET_OPTIONS.into_iter().chain(discard.then_some("--discard-my-data"));
                let secret = format!("--shared-secret={token}");
                let (local, remote) = (address(self.local), address(self.remote));
                vec![run!("drbdsetup", "connect", self.resource(), local, remote, secret; options.map(OsString::from))]
            }
            Operation::Disconnect => {
                vec![run!("drbdsetup", "disconnect", address(self.local), address(self.remote), "--force")]
            }
            Operation::DismissPeer => vec![run!("drbdsetup", "disconnect", address(self.local), address(self.remote))],
            Operation::SkipInitialSync => vec![run!("drbdsetup", "new-current-uuid", minor, "--clear-bitmap")],
            Operation::Flush => vec![run!("sync", self.image(Image::Data), self.image(Image::Metadata))],
            Operation::Promote { force: false } => vec![run!("drbdsetup", "primary", minor)],
            // Without a new identifier, DRBD may take the peer's data for a continuation of this copy.
            Operation::Promote { force: true } => {
                vec![run!("drbdsetup", "new-current-uuid", &minor), run!("drbdsetup", "primary", minor, "--force")]
            }
            Operation::Format => {
                vec![run!(
                    "mke2fs",
                    "-q",
                    "-F",
                    "-t",
                    "ext4",
                    "-b",
                    "4096",
                    "-m",
                    "0",
                    "-E",
                    FORMAT_OPTIONS,
                    self.device()
                )]
            }
            Operation::Mount => vec![
                run!("sh", "-c", CHECK_SCRIPT, self.device()),
                run!("mkdir", "-p", &self.mount_point),
                run!("mount", "-t", "ext4", "-o", MOUNT_OPTIONS, self.device(), &self.mount_point),
            ],
            // New space is zero on both nodes, so it needs no resynchronisation.
            Operation::ResizeDevice => vec![run!("drbdsetup", "resize", minor, "--assume-clean")],
            Operation::ResizeFilesystem { .. } => vec![run!("resize2fs", self.device())],
            Operation::KillUsers => vec![Action::KillUsers { minor: self.minor }],
            Operation::Detach => vec![run!("drbdsetup", "detach", minor, "--force")],
            Operation::ResumeIo => vec![run!("drbdsetup", "resume-io", minor)],
            Operation::Unmount => vec![run!("umount", &self.mount_point)],
            Operation::Demote => vec![run!("drbdsetup", "secondary", minor)],
            Operation::Down => self.down(),
            Operation::Delete => vec![run!("rm", "-rf", &self.directory), run!("sync", self.parent())],
        })
    }

    /// Returns the name of both the DRBD resource and the layer. `activate_snapshots` in the script
    /// derives the same names from the minor number.
    pub(crate) fn resource(&self) -> String {
        format!("quorate{}", self.minor)
    }

    pub(crate) fn snapshot_name(&self) -> String {
        format!("{}-snapshot", self.resource())
    }

    /// Returns the path of the copy-on-write file. It exists as long as any part of a snapshot does.
    #[must_use]
    pub fn snapshot_cow_file(&self) -> PathBuf {
        self.directory.join("snapshot.cow")
    }

    /// Returns the path at which [`crate::snapshot::mount`] mounts the snapshot.
    #[must_use]
    pub fn snapshot_mount_point(&self) -> PathBuf {
        self.directory.join("snapshot")
    }

    pub(crate) fn remove_snapshot(&self) -> Action {
        mapper!("remove_snapshot", self.snapshot_name(), self.snapshot_mount_point(), self.snapshot_cow_file())
    }

    fn parent(&self) -> &Path {
        self.directory.parent().unwrap_or(&self.directory)
    }

    fn loops(&self) -> Result<(u32, u32), NoLoopDevice> {
        let data = self.data_loop.ok_or(NoLoopDevice(Image::Data))?;
        let metadata = self.metadata_loop.ok_or(NoLoopDevice(Image::Metadata))?;
        Ok((data, metadata))
    }

    fn allocate(&self, bytes: u64) -> Vec<Action> {
        let (data, metadata) = (self.image(Image::Data), self.image(Image::Metadata));
        vec![
            run!("fallocate", "--length", metadata_bytes(bytes).to_string(), &metadata),
            run!("fallocate", "--length", bytes.to_string(), &data),
            run!("sync", data, metadata),
        ]
    }

    fn create(&self, generation: u64, bytes: u64) -> Vec<Action> {
        let metadata = self.image(Image::Metadata);
        let mut actions = vec![run!("mkdir", "-p", "-m", "700", &self.directory)];
        actions.extend(self.allocate(bytes));
        actions.extend([
            run!("drbdmeta", "--force", self.minor.to_string(), "v08", &metadata, "flex-external", "create-md"),
            run!("sync", metadata, &self.directory, self.parent()),
            // The marker comes last, so an interrupted creation is repeated.
            Action::WriteFile { path: self.marker(), text: generation.to_string() },
        ]);
        actions
    }

    fn bind_loop(&self, image: Image) -> Action {
        let sector_size = (image == Image::Data).then(|| OsString::from("--sector-size=4096"));
        run!("losetup", "--find", "--nooverlap", "--direct-io=on", self.image(image); sector_size)
    }

    fn extend(&self, bytes: u64) -> Result<Vec<Action>, NoLoopDevice> {
        let (data, metadata) = self.loops()?;
        let mut actions = self.allocate(bytes);
        actions.extend([metadata, data].map(|number| run!("losetup", "--set-capacity", loop_device(number))));
        // The layer cannot be larger than its loop device, so it comes last.
        actions.push(mapper!("load_layer", self.resource(), data.to_string()));
        Ok(actions)
    }

    fn down(&self) -> Vec<Action> {
        let mut actions = vec![
            // DRBD waits for its writes, which a suspended layer would hold.
            mapper!("resume_layer", self.resource()),
            run!("drbdsetup", "down", self.resource()),
            self.remove_snapshot(),
            mapper!("remove_device", self.resource()),
        ];
        // The loop devices come last, because their absence shows that the operation is complete.
        let loops = self.data_loop.into_iter().chain(self.metadata_loop);
        actions.extend(loops.map(|number| run!("losetup", "--detach", loop_device(number))));
        actions
    }

    fn attach(&self) -> Result<Vec<Action>, NoLoopDevice> {
        let (data, metadata) = self.loops()?;
        let minor = self.minor.to_string();
        let layer = format!("/dev/mapper/{}", self.resource());
        let options = DISK_OPTIONS.map(OsString::from);
        Ok(vec![
            // A discard would punch a hole in the image, and a later write could find no space.
            Action::SetAttribute { path: format!("/sys/block/loop{data}/queue/discard_max_bytes").into(), value: "0" },
            mapper!("load_layer", self.resource(), data.to_string()),
            // An earlier attempt or a failed disk leaves a device without a disk.
            run!("drbdsetup", "down", self.resource()),
            run!("drbdsetup", "new-resource", self.resource(), "--on-no-data-accessible=io-error"),
            run!("drbdsetup", "new-minor", self.resource(), &minor, "0"),
            run!("drbdmeta", &minor, "v08", loop_device(metadata), "flex-external", "apply-al"),
            run!("drbdsetup", "attach", minor, layer, loop_device(metadata), "flexible"; options),
        ])
    }
}
