//! The hidden command by which the leader runs a source of `quorate follow`, and the sandbox of that process.
//!
//! The process has its own mount namespace with a `/tmp` in memory, so its files have a limit, and no credential or
//! plain text outlives it. It starts as root, runs Git as `nobody`, and then becomes `nobody` in a root directory that
//! has only the checkout, the API's socket and its own descriptors.

use std::{
    env,
    fs::{self, DirBuilder, File, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, chown, chroot, fchown, symlink},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use nix::{
    mount::{MsFlags, mount},
    sched::{CloneFlags, unshare},
    sys::{
        prctl,
        resource::{Resource, setrlimit},
        stat::{Mode, umask},
    },
};
use quorate_args::socket_url;
use quorate_client::{error::CliError, transport};
use quorate_follow::run::{Sandbox, perform};
use quorate_host::clock::SystemClock;
use quorate_node::daemon::oom_score;
use quorate_objects::source::{Job, MEMORY_LIMIT};
use quorate_process::Program;
use quorate_proto::error::{ApiError, Reason};
use quorate_remote::block_on;

use super::confined::{NOBODY, become_nobody};

/// Maximum size of the fetched part of one commit, packed and unpacked together.
/// Manual: limits/sources; value: 256 MiB and 50,000 files
const FILE_SYSTEM_OPTIONS: &str = "size=256m,nr_inodes=50000,mode=1777";

const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

const SCRATCH: &str = "/tmp/git";
const ROOT: &str = "/tmp/root";
const CHECKOUT: &str = "/tmp/root/repository";
const DESCRIPTORS: &str = "/proc/self/fd";
/// The API's socket, in both roots.
const SOCKET: &str = "/tmp/api.sock";

pub(crate) fn run() -> Result<(), CliError> {
    let failure = |error: io::Error| ApiError::new(Reason::Internal, "failed to create the sandbox", error.to_string());
    let job: Job = serde_json::from_reader(io::stdin().lock()).map_err(|error| failure(error.into()))?;
    oom_score::drop_protection();
    // These calls affect only one thread, so they precede the runtime.
    let sandbox = MountSandbox::create(job.socket.clone()).map_err(failure)?;
    block_on(async {
        let client = transport::client(None, &[socket_url::format(Path::new(SOCKET))], REQUEST_TIMEOUT)?;
        perform(&job, client, Arc::new(SystemClock::start()), &sandbox).await
    })
}

struct MountSandbox {
    /// The daemon's socket, in a directory that only root can enter.
    socket: PathBuf,
}

impl MountSandbox {
    fn create(socket: PathBuf) -> io::Result<Self> {
        prctl::set_no_new_privs()?;
        // Git inherits this limit. A small repository can describe billions of files, and a small manifest millions of
        // values.
        setrlimit(Resource::RLIMIT_DATA, MEMORY_LIMIT, MEMORY_LIMIT)?;
        umask(Mode::from_bits_truncate(0o022));
        unshare(CloneFlags::CLONE_NEWNS)?;
        // A slave sees the machine's unmounts, and so keeps no volume in use.
        mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_SLAVE, None::<&str>)?;
        let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
        mount(Some("tmpfs"), "/tmp", Some("tmpfs"), flags, Some(FILE_SYSTEM_OPTIONS))?;

        // The root belongs to root, so Git cannot replace it with a link.
        fs::create_dir_all(format!("{ROOT}{DESCRIPTORS}"))?;
        for (directory, mode) in [(SCRATCH, 0o700), (CHECKOUT, 0o755), (&format!("{ROOT}/tmp"), 0o700)] {
            DirBuilder::new().mode(mode).create(directory)?;
        }
        for directory in [SCRATCH, CHECKOUT] {
            chown(directory, Some(NOBODY), Some(NOBODY))?;
        }
        File::create(format!("{ROOT}{SOCKET}"))?;
        symlink(&socket, SOCKET)?;
        Ok(Self { socket })
    }
}

impl Sandbox for MountSandbox {
    fn scratch(&self) -> &Path {
        Path::new(SCRATCH)
    }

    fn checkout(&self) -> &Path {
        Path::new(CHECKOUT)
    }

    fn write_private(&self, name: &str, text: &str) -> io::Result<PathBuf> {
        let path = self.scratch().join(name);
        fs::create_dir_all(path.parent().unwrap_or(&path))?;
        let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path)?;
        file.write_all(text.as_bytes())?;
        fchown(&file, Some(NOBODY), Some(NOBODY))?;
        Ok(path)
    }

    fn program(&self, name: &str) -> Program {
        let mut program = Program::new(name);
        program.wrap("setpriv", &[&format!("--reuid={NOBODY}"), &format!("--regid={NOBODY}"), "--clear-groups", "--"]);
        program
    }

    fn enter(&self) -> io::Result<PathBuf> {
        mount(Some(&self.socket), format!("{ROOT}{SOCKET}").as_str(), None::<&str>, MsFlags::MS_BIND, None::<&str>)?;
        // Directories are packed through handles. By now, none leads out of the checkout.
        mount(
            Some(DESCRIPTORS),
            format!("{ROOT}{DESCRIPTORS}").as_str(),
            None::<&str>,
            MsFlags::MS_BIND,
            None::<&str>,
        )?;
        chroot(ROOT)?;
        env::set_current_dir("/")?;
        chown("/tmp", Some(NOBODY), Some(NOBODY))?;
        become_nobody()?;
        Ok(Path::new("/").join(CHECKOUT.trim_start_matches(ROOT)))
    }
}
