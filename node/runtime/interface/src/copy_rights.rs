//! Whose rights a copy to or from a container has.

/// The rights of a copy while its container is not running. In a running container, every copy acts as
/// the container's user and in its cgroup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CopyRights {
    /// It reads no more than the container's user could. It cannot write, because no cgroup would be
    /// charged for that.
    User,
    /// It reads and writes as root, and keeps the owners of the files. This fills and exports volumes. It
    /// reads all extended attributes of a volume, and writes only those that a pod could set.
    Node,
}
