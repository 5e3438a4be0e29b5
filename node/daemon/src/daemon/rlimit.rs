//! Resource limits of the daemon, which the native runtime's containers inherit.
//!
//! Each service port needs one descriptor, and each proxied connection up to two. Shells often set
//! a soft limit of 1024 for programs that cannot handle more. Five hundred clients would exhaust
//! that, and the node would exit because the store could not open its files. The daemon therefore
//! raises the soft limit of open files to the hard limit.

use nix::sys::resource::{RLIM_INFINITY, Resource, getrlimit, setrlimit};

/// Raises the soft limit to the hard limit.
pub fn raise_nofile_limit() {
    let resource = Resource::RLIMIT_NOFILE;
    if let Err(error) = getrlimit(resource).and_then(|(_, hard)| setrlimit(resource, hard, hard)) {
        tracing::warn!(%error, "failed to raise the open file limit");
    }
}

/// Removes the limit on processes as far as the daemon may. It counts all processes of a user ID on the
/// machine, so pods that share an ID would exhaust it together.
pub fn raise_nproc_limit() {
    let resource = Resource::RLIMIT_NPROC;
    let raise_to_hard = |_| getrlimit(resource).and_then(|(_, hard)| setrlimit(resource, hard, hard));
    if let Err(error) = setrlimit(resource, RLIM_INFINITY, RLIM_INFINITY).or_else(raise_to_hard) {
        tracing::warn!(%error, "failed to raise the process limit");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_limit_is_raised() {
        let resource = Resource::RLIMIT_NPROC;
        let (_, hard) = getrlimit(resource).unwrap();
        setrlimit(resource, hard.min(100_000) - 1, hard).unwrap();
        raise_nproc_limit();
        assert!(getrlimit(resource).unwrap().0 >= hard);
    }

    #[test]
    fn soft_limit_is_raised_to_hard_limit() {
        let resource = Resource::RLIMIT_NOFILE;
        let (_, hard) = getrlimit(resource).unwrap();
        setrlimit(resource, hard - 1, hard).unwrap();
        raise_nofile_limit();
        assert_eq!(getrlimit(resource).unwrap(), (hard, hard));
    }
}
