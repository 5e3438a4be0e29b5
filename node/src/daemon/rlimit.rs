//! How many files the daemon may have open: as many as its machine lets it.
//!
//! A port of a service is one, and a connection that the node carries is up to two. Who is started in a terminal may have 1024, since there are
//! programs that can count no further: with those taken by five hundred clients, the store could open none of its own, and the node would end.
//!
//! Invariant: what the machine's administrator has set as the most is not exceeded.

use nix::sys::resource::{Resource, getrlimit, setrlimit};

/// Raises the limit as far as this process may.
pub fn raise() {
    let of_files = Resource::RLIMIT_NOFILE;
    if let Err(error) = getrlimit(of_files).and_then(|(_, most)| setrlimit(of_files, most, most)) {
        tracing::warn!(%error, "this daemon may have no more files open than whoever started it");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_daemon_that_is_started_with_few_files_may_have_more() {
        let of_files = Resource::RLIMIT_NOFILE;
        let (_, most) = getrlimit(of_files).unwrap();
        setrlimit(of_files, most - 1, most).unwrap();
        raise();
        assert_eq!(getrlimit(of_files).unwrap(), (most, most));
    }
}
