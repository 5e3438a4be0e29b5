//! Parsing of the node's hosts(5) file.
//!
//! A pod in the host network gets these entries in addition to its `hostAliases`.
//!
//! Invariant: entries that the engine would reject are dropped, so that a stray line cannot prevent
//! a pod from starting.

use std::net::IpAddr;

/// Path of the node's hosts file.
pub(crate) const FILE: &str = "/etc/hosts";

/// Returns the space-separated names and the address of each line.
pub(crate) fn entries(node: &str) -> impl Iterator<Item = (String, String)> {
    node.lines().filter_map(|line| {
        let mut words = line.split('#').next()?.split_whitespace();
        let address = words.next()?.parse::<IpAddr>().ok()?;
        // The engine uses a colon to separate the name from the address.
        let names: Vec<&str> = words.filter(|name| !name.contains(':')).collect();
        (!names.is_empty()).then(|| (names.join(" "), address.to_string()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_and_invalid_entries_are_skipped() {
        let node = "# by hand\n127.0.1.1\tn1.example.com n1\n\n::1 ip6-localhost # six\n\
                    fe80::1%lo odd\n192.0.2.7\n192.0.2.8 a:b\n";
        let expected = [("n1.example.com n1", "127.0.1.1"), ("ip6-localhost", "::1")];
        assert_eq!(entries(node).collect::<Vec<_>>(), expected.map(|(names, at)| (names.to_owned(), at.to_owned())));
    }
}
