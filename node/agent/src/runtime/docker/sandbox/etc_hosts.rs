//! Which names a node has for itself and others (hosts(5)): a pod in the node's network has them, too, beside those that it says itself.
//!
//! Invariant: nothing is passed on that an engine would refuse: the pod would not start for a line that nobody noticed.

use std::net::IpAddr;

/// Where the node says it.
pub(crate) const FILE: &str = "/etc/hosts";

/// The node's names with their addresses, those of one line together.
pub(crate) fn entries(node: &str) -> impl Iterator<Item = (String, String)> {
    node.lines().filter_map(|line| {
        let mut words = line.split('#').next()?.split_whitespace();
        let address = words.next()?.parse::<IpAddr>().ok()?;
        // An engine is told a name and its address with a colon between them.
        let names: Vec<&str> = words.filter(|name| !name.contains(':')).collect();
        (!names.is_empty()).then(|| (names.join(" "), address.to_string()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_nodes_names_are_those_of_whole_lines_without_what_is_no_entry() {
        let node = "# by hand\n127.0.1.1\tn1.example.com n1\n\n::1 ip6-localhost # six\n\
                    fe80::1%lo odd\n192.0.2.7\n192.0.2.8 a:b\n";
        let expected = [("n1.example.com n1", "127.0.1.1"), ("ip6-localhost", "::1")];
        assert_eq!(entries(node).collect::<Vec<_>>(), expected.map(|(names, at)| (names.to_owned(), at.to_owned())));
    }
}
