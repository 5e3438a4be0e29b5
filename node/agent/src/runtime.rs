//! The seam to what runs containers: everything the agent does to its machine goes through this trait.
//!
//! Two implementations, one suite: the Docker Engine ([`docker`]) and a simulated one ([`simulated`]).
//!
//! Invariant: a runtime shows and touches only containers that carry the label of its own cluster.

use std::{collections::BTreeMap, io, net::Ipv4Addr, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use quorate_proto::{clock::Timestamp, error, rpc::streaming::TerminalSize};
use thiserror::Error;
use tokio::sync::watch;

use crate::{
    pod::cgroup_limits::Limits,
    probe::{Answer, Check},
};

pub use crate::image::archive::Packed;

#[cfg(test)]
mod conformance;
pub mod docker;
#[cfg(test)]
pub(crate) mod faulty;
mod ipam;
mod mount;
mod process;
pub mod simulated;

pub use mount::{Mount, Propagation, Recursive};
pub use process::{Command, Output, Port, Process, ProcessId};

/// The repository of the tags that mark images as brought by a cluster: to people they name nothing.
pub(crate) const MARKS: &str = "quorate/image";

/// What runs containers on this node.
#[async_trait]
pub trait Runtime: Send + Sync + 'static {
    /// What it is, and what the machine has. Also tells whether it answers.
    async fn info(&self) -> Result<Info, RuntimeError>;

    /// Makes what every pod needs: the pods' network, the holder's image. Does nothing if it is there.
    async fn prepare(&self) -> Result<(), RuntimeError>;

    /// The containers of this cluster, whatever their state: as they were when the last event was told and the last call ended, or later.
    async fn list(&self) -> Result<Vec<Container>, RuntimeError>;

    /// One item whenever a container of this cluster changed; that one was made or started here need not be told. It ends, or fails, when the
    /// runtime goes away; then list and ask again.
    async fn events(&self) -> Result<BoxStream<'static, Result<(), RuntimeError>>, RuntimeError>;

    /// An image that is here, by its name or id.
    async fn image(&self, reference: &str) -> Result<Option<Image>, RuntimeError>;

    /// Fetches an image from its registry. `credentials` are tried in order, then none. How far it is can be seen meanwhile in `fetched`.
    async fn pull(
        &self,
        reference: &str,
        credentials: &[Credentials],
        fetched: &watch::Sender<Fetched>,
    ) -> Result<Image, RuntimeError>;

    /// An image, by its id, as an archive.
    async fn export(&self, id: &str) -> Result<Archive, RuntimeError>;

    /// Takes in the images of an archive, and tells what it holds. Their names in the archive mean nothing here: no name moves.
    async fn import(&self, archive: Archive) -> Result<Vec<Packed>, RuntimeError>;

    /// All images that are here.
    async fn images(&self) -> Result<Vec<Held>, RuntimeError>;

    /// Removes an image that is ours, with its names. Does nothing if it is gone.
    async fn discard(&self, image: &Held) -> Result<(), RuntimeError>;

    /// How full the disk is that images are on.
    async fn disk(&self) -> Result<Disk, RuntimeError>;

    /// What the machine has to spare: known once the runtime has answered, whether it still does or not. It takes next to nothing to tell.
    async fn spare(&self) -> Result<Spare, RuntimeError>;

    /// Whom containers of an image run as, unless told otherwise: a user and maybe a group, by name or number; empty: root.
    async fn user(&self, image: &str) -> Result<String, RuntimeError>;

    /// Makes a pod's volumes, or brings their files up to date; answers where each one is.
    async fn mount(&self, pod: &PodRef, volumes: &[Volume]) -> Result<BTreeMap<String, String>, RuntimeError>;

    /// Removes a pod's volumes, but for persistent ones. Does nothing if there are none.
    async fn unmount(&self, uid: &str) -> Result<(), RuntimeError>;

    /// What a pod takes of the node's disk now: its own volumes and its running containers, with what these logged.
    async fn usage(&self, pod: &PodRef) -> Result<Usage, RuntimeError>;

    /// Removes a persistent volume and all that is in it. Does nothing if it is gone.
    async fn remove_volume(&self, name: &str) -> Result<(), RuntimeError>;

    /// The uids of the pods that have volumes here.
    async fn mounted(&self) -> Result<Vec<String>, RuntimeError>;

    /// Makes and starts a pod's holder. One of the same pod and attempt that is not running is replaced.
    async fn start_holder(&self, holder: &HolderSpec) -> Result<(), RuntimeError>;

    /// Makes a container and answers its id. One of the same name that is not running is replaced.
    async fn create(&self, container: &ContainerSpec) -> Result<String, RuntimeError>;

    /// Starts a container that was made.
    async fn start(&self, id: &str) -> Result<(), RuntimeError>;

    /// Notes that the hook for a container's start is done: whoever runs here next can ask for that.
    async fn note_begun(&self, pod: &PodRef, name: &str, id: &str) -> Result<(), RuntimeError>;

    /// Whether that was noted of this container.
    async fn has_begun(&self, pod: &PodRef, name: &str, id: &str) -> Result<bool, RuntimeError>;

    /// Does what no pod needs to run, and tells whether it is done: if not, it is asked for again. It is asked for when nothing was started
    /// for a while: until then, pods would wait for it. After any change it is asked for once more: people may have undone it.
    async fn settle(&self) -> bool {
        true
    }

    /// Changes what a running container may use, but for its OOM score. A limit that it has stays or becomes another one.
    async fn limit(&self, id: &str, limits: &Limits) -> Result<(), RuntimeError>;

    /// Asks a container to stop and, after the grace period, kills it. Does nothing if it is not running or gone.
    async fn stop(&self, id: &str, grace: Duration) -> Result<(), RuntimeError>;

    /// Removes a container, killing it if it runs. Does nothing if it is gone.
    async fn remove(&self, id: &str) -> Result<(), RuntimeError>;

    /// Checks once whether a container is well. An answer takes no longer than `timeout`, or it is not well, and a command is killed.
    /// That a command cannot run, because the container does not, is an error, and says nothing of how it is.
    async fn check(
        &self,
        id: &str,
        address: Ipv4Addr,
        check: &Check,
        timeout: Duration,
    ) -> Result<Answer, RuntimeError>;

    /// Whether anything runs in one of these containers. It is found out without what runs them, which may be away.
    async fn any_lives(&self, ids: &[String]) -> Result<bool, RuntimeError>;

    /// What a container that runs has used up so far, and holds now. It is measured for this call alone.
    async fn consumed(&self, id: &str) -> Result<Consumed, RuntimeError>;

    /// What a container wrote.
    async fn logs(
        &self,
        id: &str,
        lines: &LogLines,
    ) -> Result<BoxStream<'static, Result<Bytes, RuntimeError>>, RuntimeError>;

    /// Runs a command in a container that runs.
    async fn exec(&self, id: &str, command: &Command) -> Result<Process, RuntimeError>;

    /// Joins the main process of a container that runs. Without `stdin`, it only listens.
    async fn attach(&self, id: &str, stdin: bool) -> Result<Process, RuntimeError>;

    /// Tells a process with a terminal how large that is.
    async fn resize(&self, process: &ProcessId, size: TerminalSize) -> Result<(), RuntimeError>;

    /// A file or directory of a container as a tar archive, whose first entry is what was asked for.
    async fn read_files(
        &self,
        id: &str,
        path: &str,
    ) -> Result<BoxStream<'static, Result<Bytes, RuntimeError>>, RuntimeError>;

    /// Puts the entries of a tar archive into a directory of a container. An archive that breaks off fails.
    async fn write_files(
        &self,
        id: &str,
        path: &str,
        archive: BoxStream<'static, io::Result<Bytes>>,
    ) -> Result<(), RuntimeError>;

    /// Connects to a port of a pod with this holder and this address, also if only the pod itself reaches it.
    async fn dial(&self, holder: &str, address: Ipv4Addr, port: u16) -> Result<Port, RuntimeError>;
}

/// What runs the containers, and what the machine has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Info {
    /// Name and version: `docker://20.10.24`.
    pub version: String,
    /// The kernel's release.
    pub kernel: String,
    /// The operating system, for people.
    pub os_image: String,
    /// `amd64`, `arm64`: as Kubernetes writes it.
    pub architecture: String,
    /// Cores.
    pub cpus: u32,
    /// Memory in bytes.
    pub memory: u64,
    /// Bytes of the disk that pods write to; 0 if that is not known.
    pub storage: u64,
    /// The GPUs and other devices that containers can be given, as `kind=name`: `nvidia.com/gpu=GPU-1f2e…`.
    pub devices: Vec<String>,
    /// Why containers are given none of the machine's other devices, by their kind.
    pub withheld: BTreeMap<String, String>,
}

/// What a pod takes of its node's disk: bytes, by name.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Usage {
    /// Its volumes that go with it.
    pub volumes: BTreeMap<String, u64>,
    /// What its containers wrote elsewhere.
    pub containers: BTreeMap<String, u64>,
}

/// How much has come of an image that is being fetched.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Fetched {
    /// Bytes, as they are sent.
    pub bytes: u64,
    /// Its layers, as far as they are known; 0 if they are not told apart.
    pub layers: usize,
    /// How many of them are here.
    pub here: usize,
}

/// The bytes of an archive, as they come.
pub type Archive = BoxStream<'static, Result<Bytes, RuntimeError>>;

/// An image that is here.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Image {
    /// Its id: the digest of what it is made of.
    pub id: String,
    /// Bytes it takes, with what it shares with others.
    pub size: u64,
    /// Its name by digest, under which its registry has it: `registry.example.com/web@sha256:…`; `None` if it came from none.
    pub source: Option<String>,
    /// The machines it is for, as [`Info`] names them; empty if that is not known.
    pub architecture: String,
}

/// An image that is here, and whose it is.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Held {
    /// Its id.
    pub id: String,
    /// Its names, by tag and by digest.
    pub names: Vec<String>,
    /// Bytes it takes, with what it shares with others.
    pub size: u64,
    /// This cluster brought it, and nobody else has given it a name since.
    pub ours: bool,
    /// There is a container that was made from it, whosever.
    pub used: bool,
}

impl Held {
    /// Its id, and those by which the cluster may know it: its marks tell them.
    pub(crate) fn ids(&self) -> impl Iterator<Item = String> {
        let marks = self.names.iter().filter_map(|name| name.strip_prefix(MARKS)?.strip_prefix(':'));
        let digests = marks.filter_map(|mark| mark.rsplit('-').next()).filter(|digest| digest.len() == 64);
        let told = digests.map(|digest| format!("sha256:{digest}")).filter(|id| *id != self.id);
        std::iter::once(self.id.clone()).chain(told)
    }
}

/// How full a disk is, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Disk {
    /// What it can hold.
    pub size: u64,
    /// What may still be written to it.
    pub free: u64,
}

/// What is left of a machine, beside all that is on it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Spare {
    /// Bytes of memory that can be had without swapping; `None` if that is not known.
    pub memory: Option<u64>,
    /// The disks that pods, logs and images fill, each by a directory on it.
    pub disks: BTreeMap<String, Disk>,
}

/// A pod, by name and uid.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PodRef {
    /// Its namespace.
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// Its uid.
    pub uid: String,
}

/// What a container is to its pod.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    /// It holds the pod's network namespace.
    Holder,
    /// It is one of the pod's containers.
    Container {
        /// Its name in the pod.
        name: String,
        /// Fingerprint of what it was made from.
        hash: String,
        /// The id of the holder it joined.
        holder: String,
    },
}

/// A container as the runtime shows it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Container {
    /// The runtime's id.
    pub id: String,
    /// The name of the node that made it.
    pub node: String,
    /// Its pod.
    pub pod: PodRef,
    /// What it is to its pod.
    pub role: Role,
    /// Counts up with each restart, from 0.
    pub attempt: u32,
    /// The grace period it was made with: for when its pod is not known any more.
    pub grace: Duration,
    /// The image, as it was asked for.
    pub image: String,
    /// The image's id.
    pub image_id: String,
    /// What it may use.
    pub limits: Limits,
    /// The devices that it was given.
    pub devices: Vec<String>,
    /// Its address, if it is a holder in the pods' network and runs.
    pub address: Option<Ipv4Addr>,
    /// What it does.
    pub state: State,
}

impl Container {
    pub(crate) const fn is_running(&self) -> bool {
        matches!(self.state, State::Running { .. })
    }

    /// Whether it runs and is one of its pod's own: a holder does nothing by itself.
    pub(crate) fn is_at_work(&self) -> bool {
        self.role != Role::Holder && self.is_running()
    }
}

/// What a container does.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum State {
    /// Made and never started.
    Created,
    /// Running.
    Running {
        /// Since when.
        started: Timestamp,
    },
    /// Not running any more.
    Exited {
        /// Since when it ran.
        started: Timestamp,
        /// Until when it ran.
        finished: Timestamp,
        /// Its exit code; 128 and the signal's number if a signal ended it.
        code: i32,
        /// Whether it was ended for using more memory than it may.
        out_of_memory: bool,
        /// What the runtime says about it; mostly empty.
        message: String,
        /// What the container itself left as its last words; mostly empty.
        words: String,
    },
}

/// What a container has used up, and holds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Consumed {
    /// The CPU time it has had since it was started.
    pub cpu: Duration,
    /// The memory it cannot do without, in bytes: its working set, without what the kernel would take back first.
    pub memory: u64,
}

/// What a holder is made from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HolderSpec {
    /// The pod.
    pub pod: PodRef,
    /// How often this pod got a holder before.
    pub attempt: u32,
    /// The pod's grace period.
    pub grace: Duration,
    /// The pod uses the node's network instead of one of its own.
    pub host_network: bool,
    /// The pod's hostname, at most 63 bytes. In the node's network it has the node's instead.
    pub hostname: String,
    /// What its full name ends with, if it has one: `db.shop.svc.cluster.local`.
    pub domain: Option<String>,
    /// How the pod resolves names; `None`: as the node does.
    pub dns: Option<DnsConfig>,
    /// Lines of `/etc/hosts`: name and address.
    pub hosts: Vec<(String, String)>,
    /// Kernel settings of the pod's namespaces.
    pub sysctls: BTreeMap<String, String>,
    /// Containers see each other's processes.
    pub share_processes: bool,
}

/// How a pod resolves names.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DnsConfig {
    /// The rest comes after what the node's own configuration says.
    pub as_node: bool,
    /// The domains that the node searches come after these.
    pub searches_of_node: bool,
    /// Name servers.
    pub servers: Vec<String>,
    /// Domains to search.
    pub searches: Vec<String>,
    /// Options of `resolv.conf`.
    pub options: Vec<String>,
}

/// What a container is made from.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ContainerSpec {
    /// Its name in the pod.
    pub name: String,
    /// The pod's namespace.
    pub namespace: String,
    /// The pod's name.
    pub pod: String,
    /// The pod's uid.
    pub uid: String,
    /// How often it was started before.
    pub attempt: u32,
    /// Fingerprint of the container in the pod's spec.
    pub hash: String,
    /// The pod's grace period.
    pub grace: Duration,
    /// The id of the holder whose network it joins.
    pub holder: String,
    /// The image, as it is named in the pod.
    pub image: String,
    /// Its id; empty: whatever the name means here.
    pub image_id: String,
    /// Instead of the image's entry point; empty: the image's.
    pub command: Vec<String>,
    /// Instead of the image's arguments; empty: the image's, if there is no command either.
    pub args: Vec<String>,
    /// Environment variables, in order.
    pub env: Vec<(String, String)>,
    /// Instead of the image's.
    pub working_dir: Option<String>,
    /// `uid` or `uid:gid`, instead of the image's; until the image is known also `:gid`, for its user in that group.
    pub user: Option<String>,
    /// It does not start if its image's user may be root.
    pub not_root: bool,
    /// Further groups of its processes.
    pub groups: Vec<i64>,
    /// What it sees of the pod's volumes.
    pub mounts: Vec<Mount>,
    /// What it may use.
    pub limits: Limits,
    /// The devices that it gets, of those that [`Info`] names.
    pub devices: Vec<String>,
    /// It cannot write to its root.
    pub read_only_root: bool,
    /// It may do what the node may do.
    pub privileged: bool,
    /// It cannot gain privileges by running a set-user-id program.
    pub no_new_privileges: bool,
    /// Capabilities it has beyond the usual ones.
    pub add_capabilities: Vec<String>,
    /// Usual capabilities it does not have.
    pub drop_capabilities: Vec<String>,
    /// Which system calls it may make; `None`: as the runtime has it.
    pub seccomp: Option<Profile>,
    /// What AppArmor lets it reach; `None`: as the runtime has it, or all where there is no AppArmor.
    pub apparmor: Option<Profile>,
    /// It has a terminal.
    pub tty: bool,
    /// Its standard input is open.
    pub stdin: bool,
    /// Its standard input is closed when the first who attached to it leaves.
    pub stdin_once: bool,
    /// It sees the processes of the pod's other containers.
    pub share_processes: bool,
    /// It sees the node's processes.
    pub host_processes: bool,
    /// It shares memory with the node's processes, not with the pod's other containers.
    pub host_memory: bool,
    /// What tells it to stop, instead of the image's signal: `SIGQUIT`.
    pub stop_signal: Option<String>,
    /// Where it writes why it ended; empty: nowhere.
    pub message_path: String,
    /// If it failed and wrote nothing there, the end of its log says why.
    pub message_from_log: bool,
}

impl ContainerSpec {
    /// The pod it belongs to.
    #[must_use]
    pub fn pod_ref(&self) -> PodRef {
        PodRef { namespace: self.namespace.clone(), name: self.pod.clone(), uid: self.uid.clone() }
    }
}

/// By whose rules the kernel confines a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Profile {
    /// The runtime's own.
    Runtime,
    /// Nobody's.
    Unconfined,
    /// Those that the node has under this name.
    Local(String),
}

/// A volume of a pod, with everything it is made from.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Volume {
    /// Its name in the pod.
    pub name: String,
    /// What it is.
    pub source: VolumeSource,
    /// The group its files belong to, unless they are the node's own.
    pub group: Option<Group>,
}

/// Whom the files of a volume are given to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Group {
    /// The group's number.
    pub id: u32,
    /// All that is in a persistent volume is given to it for each new pod, also if the volume's own directory belongs to it already.
    pub always: bool,
}

/// What a volume is.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum VolumeSource {
    /// Files of the cluster's: a config map, a secret, the pod's own fields.
    Files {
        /// By path below the volume: content and mode.
        files: BTreeMap<String, File>,
        /// Kept in memory only.
        secret: bool,
    },
    /// An empty directory that lives as long as the pod.
    Empty {
        /// Kept in memory.
        memory: bool,
        /// The most bytes it may hold, where that can be enforced (in memory).
        size: Option<u64>,
    },
    /// A directory that outlives the pods that use it.
    Persistent {
        /// The persistent volume's name.
        volume: String,
    },
    /// A path of the node.
    Host {
        /// The path.
        path: String,
        /// What must be there, in Kubernetes' words: `Directory`, `FileOrCreate` …; empty: anything.
        kind: String,
    },
}

/// A file in a volume.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct File {
    /// What is in it.
    pub content: Bytes,
    /// Its permission bits.
    pub mode: u32,
}

/// A name and a secret for a registry.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    /// The registry they are for: `registry.example.com`.
    pub registry: String,
    /// The name.
    pub username: String,
    /// The secret.
    pub password: String,
}

impl std::fmt::Debug for Credentials {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "credentials of {} for {}", self.username, self.registry)
    }
}

/// Which lines of a log.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LogLines {
    /// Goes on until the container ends.
    pub follow: bool,
    /// Only the last ones.
    pub tail: Option<u32>,
    /// Only those written since then.
    pub since: Option<Timestamp>,
    /// Each with its time.
    pub timestamps: bool,
}

/// Why the runtime did not do what it was asked.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum RuntimeError {
    /// Nothing answers.
    #[error("{runtime} does not answer: {because}")]
    Absent {
        /// What was asked.
        runtime: String,
        /// What happened instead of an answer.
        because: String,
        /// What to do about it.
        hint: String,
    },
    /// It took too long. Whether it was done is not known.
    #[error("{what} took longer than {seconds} s")]
    Timeout {
        /// What was asked for.
        what: String,
        /// How long it could have taken.
        seconds: u64,
    },
    /// It was refused, in the runtime's words.
    #[error("{0}")]
    Refused(String),
    /// There is no such container or image.
    #[error("{0}")]
    NotFound(String),
    /// An image cannot run on the machine that it was wanted for.
    #[error("what other nodes have of it is for {image}, not for {machine}")]
    Unfit {
        /// The architecture that it is for.
        image: String,
        /// The one that the machine has.
        machine: String,
    },
    /// The machine is not as it should be: a network of the same name, a volume that cannot be made.
    #[error("{what}: {because}")]
    Machine {
        /// What could not be done.
        what: String,
        /// Because of what.
        because: String,
    },
}

impl RuntimeError {
    /// As a refusal to a user who wanted `what`.
    #[must_use]
    pub fn refusal(self, what: impl Into<String>) -> error::Refusal {
        let because = self.to_string();
        match self {
            Self::Absent { hint, .. } => error::Refusal::new(error::Reason::Unavailable, what, because).hint(hint),
            Self::Timeout { .. } => error::Refusal::new(error::Reason::Timeout, what, because),
            Self::NotFound(_) | Self::Unfit { .. } => error::Refusal::new(error::Reason::NotFound, what, because),
            Self::Refused(_) | Self::Machine { .. } => error::Refusal::new(error::Reason::Internal, what, because),
        }
    }
}

/// The name of a container: the same for the same attempt, so that making it twice is noticed.
fn name(container: &str, pod: &PodRef, attempt: u32) -> String {
    let PodRef { namespace, name, uid } = pod;
    format!("quorate_{container}_{name}_{namespace}_{uid}_{attempt}")
}
