//! The contents of an nftables table, and the script that turns one state of it into another (pure).
//!
//! Invariant: a script touches only what differs, so the kernel's work follows the size of the
//! change, and dynamic sets keep their elements.

use std::{collections::BTreeMap, iter::once, net::IpAddr};

use quorate_objects::dual_stack::Family;

use super::Frontends;

/// The name of Quorate's table in each family.
pub(crate) const TABLE: &str = "quorate";

/// Returns the keyword of a family, which names both its tables and its packet header.
pub(crate) const fn keyword(family: Family) -> &'static str {
    match family {
        Family::Ipv4 => "ip",
        Family::Ipv6 => "ip6",
    }
}

/// The sets, maps and chains of the table of one family.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Ruleset {
    pub(crate) family: Family,
    sets: BTreeMap<String, Set>,
    chains: BTreeMap<String, Chain>,
    /// There may be thousands of plain ones, so only those that change are formatted as map entries.
    pub(super) frontends: Frontends,
}

/// A set or a map. Its declaration never changes.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Set {
    declaration: String,
    /// The keys, each with its value if this is a map.
    elements: BTreeMap<String, Option<String>>,
}

/// A chain. Its hook never changes.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Chain {
    hook: Option<String>,
    rules: Vec<String>,
}

impl Ruleset {
    pub(super) fn new(family: Family) -> Self {
        Self { family, sets: BTreeMap::new(), chains: BTreeMap::new(), frontends: Frontends::new() }
    }

    /// Adds a set whose `declaration` is, for example, `type ADDRESS`. `ADDRESS` stands for the
    /// address type of the table's family.
    pub(super) fn add_set(&mut self, name: &str, declaration: &str, keys: impl IntoIterator<Item = String>) {
        self.insert(name, declaration, keys.into_iter().map(|key| (key, None)).collect());
    }

    /// Adds a map whose `declaration` is, for example, `type ADDRESS : verdict`.
    pub(super) fn add_map(&mut self, name: &str, declaration: &str, entries: Vec<(String, String)>) {
        self.insert(name, declaration, entries.into_iter().map(|(key, value)| (key, Some(value))).collect());
    }

    /// Adds an entry to a map that has been added.
    pub(super) fn add_entry(&mut self, map: &str, key: String, value: String) {
        if let Some(map) = self.sets.get_mut(map) {
            map.elements.insert(key, Some(value));
        }
    }

    fn insert(&mut self, name: &str, declaration: &str, elements: BTreeMap<String, Option<String>>) {
        let address = if self.family == Family::Ipv4 { "ipv4_addr" } else { "ipv6_addr" };
        self.sets.insert(name.to_owned(), Set { declaration: declaration.replace("ADDRESS", address), elements });
    }

    pub(super) fn has_set(&self, name: &str) -> bool {
        self.sets.contains_key(name)
    }

    /// Adds a regular chain, unless it exists. Returns the name.
    pub(super) fn add_chain(&mut self, name: String, rules: impl FnOnce() -> Vec<String>) -> String {
        if !self.chains.contains_key(&name) {
            self.chains.insert(name.clone(), Chain { hook: None, rules: rules() });
        }
        name
    }

    /// Attaches idempotent `rules` to a hook twice, in base chains at `priority` and `priority + 1`.
    /// `chain_type` is `filter` or `nat`.
    ///
    /// The kernel selects the generation of rules when a packet enters a base chain, but that of map
    /// elements at each lookup. A packet that overlaps a commit can thus match neither generation,
    /// and escape its translation or its policy. The second chain sees only the new generation.
    pub(super) fn add_hook(&mut self, chain_type: &str, hook: &str, priority: i32, rules: Vec<String>) {
        let recheck = once("ct state established,related accept".to_owned()).chain(rules.clone()).collect();
        for (suffix, priority, rules) in [("", priority, rules), ("_recheck", priority + 1, recheck)] {
            let declaration = format!("type {chain_type} hook {hook} priority {priority}");
            self.chains.insert(format!("{chain_type}_{hook}{suffix}"), Chain { hook: Some(declaration), rules });
        }
    }

    /// Returns the script that changes `installed` into this ruleset. Without `installed`, the
    /// script replaces the table, whatever it contains.
    pub(super) fn script(&self, installed: Option<&Self>) -> String {
        let (nothing, table) = (Self::new(self.family), format!("{} {TABLE}", keyword(self.family)));
        let old = installed.unwrap_or(&nothing);
        let mut lines = Vec::new();
        if installed.is_none() {
            lines.extend(["add", "delete", "add"].map(|verb| format!("{verb} table {table}")));
        }
        // Objects are created before anything refers to them, and deleted once nothing does.
        for (name, set) in self.sets.iter().filter(|(name, _)| !old.sets.contains_key(*name)) {
            lines.push(format!("add {} {table} {name} {{ {}; }}", set.keyword(), set.declaration));
        }
        for (name, chain) in self.chains.iter().filter(|(name, _)| !old.chains.contains_key(*name)) {
            let hook = chain.hook.as_ref().map(|hook| format!(" {{ {hook}; }}")).unwrap_or_default();
            lines.push(format!("add chain {table} {name}{hook}"));
        }
        let outdated = old.chains.iter().filter(|(name, chain)| self.chains.get(*name) != Some(chain));
        lines.extend(outdated.map(|(name, _)| format!("flush chain {table} {name}")));
        for (name, chain) in self.chains.iter().filter(|(name, chain)| old.chains.get(*name) != Some(chain)) {
            lines.extend(chain.rules.iter().map(|rule| format!("add rule {table} {name} {rule}")));
        }
        for (name, set) in &self.sets {
            set.update(&table, name, old.sets.get(name), &mut lines);
        }
        let unused = old.chains.keys().filter(|name| !self.chains.contains_key(*name));
        lines.extend(unused.map(|name| format!("delete chain {table} {name}")));
        let unused = old.sets.iter().filter(|(name, _)| !self.sets.contains_key(*name));
        lines.extend(unused.map(|(name, set)| format!("delete {} {table} {name}", set.keyword())));
        lines.iter().flat_map(|line| [line.as_str(), "\n"]).collect()
    }
}

/// Returns an address in a form that the name of a set or a chain may contain.
pub(super) fn in_name(address: IpAddr) -> String {
    address.to_string().replace(':', "_")
}

impl Set {
    fn keyword(&self) -> &'static str {
        if self.declaration.contains(" : ") { "map" } else { "set" }
    }

    /// Appends the commands that change the elements of `old` into those of this set.
    fn update(&self, table: &str, name: &str, mut old: Option<&Self>, lines: &mut Vec<String>) {
        if old == Some(self) {
            return;
        }
        // Older kernels cannot replace an interval by an overlapping one in a single transaction.
        if self.declaration.contains("interval") && old.take().is_some() {
            lines.push(format!("flush set {table} {name}"));
        }
        let removed = old.into_iter().flat_map(|old| &old.elements);
        let removed = removed.filter(|(key, value)| self.elements.get(*key) != Some(value)).map(|(key, _)| key.clone());
        let added =
            self.elements.iter().filter(|(key, value)| old.and_then(|old| old.elements.get(*key)) != Some(value));
        let added =
            added.map(|(key, value)| value.as_ref().map_or_else(|| key.clone(), |value| format!("{key} : {value}")));
        for (verb, elements) in [("delete", removed.collect::<Vec<_>>()), ("add", added.collect())] {
            if !elements.is_empty() {
                lines.push(format!("{verb} element {table} {name} {{ {} }}", elements.join(", ")));
            }
        }
    }
}
