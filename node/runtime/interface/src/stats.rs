//! The resource usage of a container, and the unused resources of the machine.

use std::{collections::BTreeMap, time::Duration};

use procfs::net::DeviceStatus;

/// Size and free space of a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DiskSpace {
    /// Capacity in bytes.
    pub size: u64,
    /// Available bytes.
    pub free: u64,
    /// Total inodes. 0 if the file system has no limit on them, as Btrfs.
    pub inodes: u64,
    /// Free inodes.
    pub inodes_free: u64,
}

/// A machine's unused memory and disk space.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AvailableResources {
    /// Bytes of memory available without swapping, or `None` if unknown.
    pub memory: Option<u64>,
    /// The disks that hold pods, logs and images, each keyed by a directory on it.
    pub disks: BTreeMap<String, DiskSpace>,
    /// The key of the disk that holds the pods' volumes, if it holds no containers or images.
    pub volume_disk: Option<String>,
    /// The file system that holds the pods' volumes.
    pub node_fs: Option<FileSystemStats>,
    /// The file system that holds the images and the containers' writable layers, if it is accessible.
    pub image_fs: Option<FileSystemStats>,
}

/// The size and usage of a whole file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileSystemStats {
    /// Total bytes.
    pub capacity: u64,
    /// Bytes in use.
    pub used: u64,
    /// Bytes that an unprivileged user can still write.
    pub available: u64,
    /// Total inodes.
    pub inodes: u64,
    /// Free inodes.
    pub inodes_free: u64,
}

/// A container's resource usage.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ContainerStats {
    /// Cumulative CPU time since the container started.
    pub cpu: Duration,
    /// The working set in bytes, which excludes memory that the kernel reclaims first.
    pub memory: u64,
    /// Further counters, if the kernel accounts for the container's CPU and memory.
    pub cgroup: Option<CgroupStats>,
    /// The traffic of the container's network namespace, if it has a real one.
    pub network: Option<NetworkStats>,
    /// The disk usage of its log files in bytes, if they are accessible.
    pub logs: Option<u64>,
}

/// The counters of a container's cgroup. Those of a disabled controller are zero.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CgroupStats {
    /// CFS periods in which the container was runnable.
    pub periods: u64,
    /// CFS periods in which the container reached its CPU limit.
    pub throttled_periods: u64,
    /// The time for which the container was throttled.
    pub throttled: Duration,
    /// All charged memory in bytes.
    pub memory_usage: u64,
    /// Anonymous memory in bytes.
    pub rss: u64,
    /// Page cache in bytes.
    pub cache: u64,
    /// Swapped-out memory in bytes.
    pub swap: u64,
    /// Page faults, both minor and major.
    pub page_faults: u64,
    /// Page faults that had to read from a disk.
    pub major_page_faults: u64,
    /// Processes killed for lack of memory.
    pub oom_kills: u64,
    /// The block devices that the container has used.
    pub disks: Vec<DiskStats>,
    /// The number of threads.
    pub threads: u64,
}

/// Cumulative I/O of a container on one block device.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DiskStats {
    /// The device's number, as `MAJOR:MINOR`.
    pub device: String,
    /// Read operations.
    pub reads: u64,
    /// Write operations.
    pub writes: u64,
    /// Bytes read.
    pub read_bytes: u64,
    /// Bytes written.
    pub written_bytes: u64,
}

/// Cumulative traffic of network interfaces. Each pair is received, then transmitted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct NetworkStats {
    /// Bytes.
    pub bytes: [u64; 2],
    /// Packets.
    pub packets: [u64; 2],
    /// Errors.
    pub errors: [u64; 2],
    /// Dropped packets.
    pub dropped: [u64; 2],
    /// Whether the namespace has a default route for IPv4. It is read only for containers.
    pub has_default_route: bool,
}

impl FromIterator<DeviceStatus> for NetworkStats {
    fn from_iter<I: IntoIterator<Item = DeviceStatus>>(devices: I) -> Self {
        let add = |sum: [u64; 2], received: u64, sent: u64| [sum[0].wrapping_add(received), sum[1].wrapping_add(sent)];
        devices.into_iter().fold(Self::default(), |sum, device| Self {
            bytes: add(sum.bytes, device.recv_bytes, device.sent_bytes),
            packets: add(sum.packets, device.recv_packets, device.sent_packets),
            errors: add(sum.errors, device.recv_errs, device.sent_errs),
            dropped: add(sum.dropped, device.recv_drop, device.sent_drop),
            ..sum
        })
    }
}

/// A pod's ephemeral storage usage, in bytes unless a field says otherwise.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StorageUsage {
    /// Usage of each non-persistent volume, by name.
    pub volumes: BTreeMap<String, u64>,
    /// Usage of each container outside its volumes, by name.
    pub containers: BTreeMap<String, u64>,
    /// Usage of the pod's `/etc/hosts`, `/etc/hostname` and `/etc/resolv.conf`, which are on the containers' disk.
    pub etc_files: u64,
    /// Usage of the files for termination messages, which are on the volumes' disk.
    pub message_files: u64,
    /// The number of inodes in the non-persistent volumes.
    pub volume_inodes: u64,
    /// The number of inodes that the containers use outside those volumes.
    pub container_inodes: u64,
}

impl StorageUsage {
    /// Returns the part that is on the disk of the volumes.
    #[must_use]
    pub fn on_volume_disk(&self) -> u64 {
        self.volumes.values().sum::<u64>() + self.message_files
    }

    /// Returns the part that is on the disk of the containers.
    #[must_use]
    pub fn on_container_disk(&self) -> u64 {
        self.containers.values().sum::<u64>() + self.etc_files
    }

    /// Returns the usage that counts towards the pod's limit.
    #[must_use]
    pub fn total(&self) -> u64 {
        self.on_volume_disk() + self.on_container_disk()
    }
}
