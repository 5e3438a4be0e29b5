//! The contents of an nftables table, and the script that turns one state of it into another (pure).
//!
//! Invariant: a script touches only what differs, so the kernel's work follows the size of the
//! change, and dynamic sets keep their elements.

use std::{collections::BTreeMap, net::IpAddr};

use quorate_objects::dual_stack::Family;

use super::Frontends;

/// The name of Quorate's table in each family.
pub(crate) const TABLE: &str = "quorate";

/// The rule that ends a filter chain for all but the first packet of a connection.
pub(super) const ACCEPT_ESTABLISHED: &str = "ct state established,related accept";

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
    kind: SetKind,
    declaration: String,
    /// The keys, each with its value if this is a map.
    elements: BTreeMap<String, Option<String>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SetKind {
    Set,
    Map,
}

/// The type of a base chain.
#[derive(Clone, Copy)]
pub(super) enum ChainType {
    Filter,
    Nat,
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
        self.insert(name, SetKind::Set, declaration, keys.into_iter().map(|key| (key, None)).collect());
    }

    /// Adds a map whose `declaration` is, for example, `type ADDRESS : verdict`.
    pub(super) fn add_map(&mut self, name: &str, declaration: &str, entries: Vec<(String, String)>) {
        self.insert(
            name,
            SetKind::Map,
            declaration,
            entries.into_iter().map(|(key, value)| (key, Some(value))).collect(),
        );
    }

    /// Adds an entry to a map that has been added.
    pub(super) fn add_entry(&mut self, map: &str, key: String, value: String) {
        if let Some(map) = self.sets.get_mut(map) {
            map.elements.insert(key, Some(value));
        }
    }

    fn insert(&mut self, name: &str, kind: SetKind, declaration: &str, elements: BTreeMap<String, Option<String>>) {
        let address = if self.family == Family::Ipv4 { "ipv4_addr" } else { "ipv6_addr" };
        self.sets.insert(name.to_owned(), Set { kind, declaration: declaration.replace("ADDRESS", address), elements });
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

    /// Attaches idempotent `rules` to a hook twice: in the base chain `name` at `priority`, and in a
    /// copy with the suffix `_recheck` at the next priority.
    ///
    /// The kernel selects the generation of rules when a packet enters a base chain, but that of map
    /// elements at each lookup. A packet that overlaps a commit can thus match neither generation,
    /// and escape its translation or its policy. The second chain sees only the new generation.
    pub(super) fn add_hook(
        &mut self,
        name: &str,
        chain_type: ChainType,
        hook: &str,
        priority: i32,
        rules: Vec<String>,
    ) {
        let (type_name, recheck_rules) = match chain_type {
            // The kernel passes only the first packet of a connection to a NAT chain.
            ChainType::Nat => ("nat", rules.clone()),
            ChainType::Filter => {
                // Only new connections pay for the second evaluation.
                let mut recheck_rules = vec![ACCEPT_ESTABLISHED.to_owned()];
                recheck_rules.extend(rules.iter().filter(|rule| *rule != ACCEPT_ESTABLISHED).cloned());
                ("filter", recheck_rules)
            }
        };
        let at = |priority| Some(format!("type {type_name} hook {hook} priority {priority}"));
        self.chains.insert(name.to_owned(), Chain { hook: at(priority), rules });
        self.chains.insert(format!("{name}_recheck"), Chain { hook: at(priority + 1), rules: recheck_rules });
    }

    /// Attaches `rules` that only observe to a hook. A packet that they miss during a commit does no harm.
    pub(super) fn add_observer(&mut self, name: &str, hook: &str, priority: i32, rules: Vec<String>) {
        let hook = Some(format!("type filter hook {hook} priority {priority}"));
        self.chains.insert(name.to_owned(), Chain { hook, rules });
    }

    /// Returns the script that changes `installed` into this ruleset. Without `installed`, the
    /// script replaces the table, whatever it contains.
    pub(super) fn script(&self, installed: Option<&Self>) -> String {
        let table = format!("{} {TABLE}", keyword(self.family));
        let empty = Self::new(self.family);
        let old = installed.unwrap_or(&empty);
        let mut lines = Vec::new();
        if installed.is_none() {
            // Deleting a table that does not exist is an error, so it is added first.
            lines.extend(["add", "delete", "add"].map(|verb| format!("{verb} table {table}")));
        }
        // Objects are created before anything refers to them, and deleted once nothing does.
        self.create_objects(old, &table, &mut lines);
        self.replace_rules(old, &table, &mut lines);
        for (name, set) in &self.sets {
            set.update(&table, name, old.sets.get(name), &mut lines);
        }
        self.delete_objects(old, &table, &mut lines);
        lines.iter().flat_map(|line| [line.as_str(), "\n"]).collect()
    }

    fn create_objects(&self, old: &Self, table: &str, lines: &mut Vec<String>) {
        for (name, set) in self.sets.iter().filter(|(name, _)| !old.sets.contains_key(*name)) {
            lines.push(format!("add {} {table} {name} {{ {}; }}", set.keyword(), set.declaration));
        }
        for (name, chain) in self.chains.iter().filter(|(name, _)| !old.chains.contains_key(*name)) {
            lines.push(match &chain.hook {
                Some(hook) => format!("add chain {table} {name} {{ {hook}; }}"),
                None => format!("add chain {table} {name}"),
            });
        }
    }

    fn replace_rules(&self, old: &Self, table: &str, lines: &mut Vec<String>) {
        // This also empties the chains that will be deleted, which may refer to each other.
        for (name, chain) in &old.chains {
            if self.chains.get(name) != Some(chain) {
                lines.push(format!("flush chain {table} {name}"));
            }
        }
        for (name, chain) in &self.chains {
            if old.chains.get(name) != Some(chain) {
                lines.extend(chain.rules.iter().map(|rule| format!("add rule {table} {name} {rule}")));
            }
        }
    }

    fn delete_objects(&self, old: &Self, table: &str, lines: &mut Vec<String>) {
        for name in old.chains.keys().filter(|name| !self.chains.contains_key(*name)) {
            lines.push(format!("delete chain {table} {name}"));
        }
        for (name, set) in old.sets.iter().filter(|(name, _)| !self.sets.contains_key(*name)) {
            lines.push(format!("delete {} {table} {name}", set.keyword()));
        }
    }
}

/// Returns an address in a form that the name of a set or a chain may contain.
pub(super) fn in_name(address: IpAddr) -> String {
    address.to_string().replace(':', "_")
}

impl Set {
    const fn keyword(&self) -> &'static str {
        match self.kind {
            SetKind::Set => "set",
            SetKind::Map => "map",
        }
    }

    /// Appends the commands that change the elements of `old` into those of this set.
    fn update(&self, table: &str, name: &str, old: Option<&Self>, lines: &mut Vec<String>) {
        let empty = BTreeMap::new();
        let old_elements = match old {
            Some(old) if old == self => return,
            // Older kernels cannot replace an interval by an overlapping one in a single transaction.
            Some(_) if self.declaration.contains("flags interval") => {
                lines.push(format!("flush set {table} {name}"));
                &empty
            }
            Some(old) => &old.elements,
            None => &empty,
        };
        // A map entry whose value changes is deleted and added again.
        let mut deleted = Vec::new();
        for (key, value) in old_elements {
            if self.elements.get(key) != Some(value) {
                deleted.push(key.clone());
            }
        }
        let mut added = Vec::new();
        for (key, value) in &self.elements {
            if old_elements.get(key) != Some(value) {
                added.push(match value {
                    Some(value) => format!("{key} : {value}"),
                    None => key.clone(),
                });
            }
        }
        for (verb, elements) in [("delete", deleted), ("add", added)] {
            if !elements.is_empty() {
                lines.push(format!("{verb} element {table} {name} {{ {} }}", elements.join(", ")));
            }
        }
    }
}
