//! The document tree: YAML values with their locations, and typed access to them.
//!
//! Scalars stay text until they are read, because interpolation can produce any type. Each node
//! records whether it has been read, so the converter can report every key that it did not use.

use std::{cell::Cell, collections::BTreeMap, path::Path, rc::Rc, str::FromStr};

use crate::diagnostic::{Diagnostic, Location, Result};

/// Approximate size in memory of a node without its text, in bytes.
const NODE_SIZE: usize = 128;

/// Maximum size in memory of all trees and their copies, in bytes.
const MAX_TREE_BYTES: usize = 64 << 20;

#[derive(Debug, Clone)]
pub(crate) enum Value {
    Null,
    Scalar(String),
    List(Vec<Node>),
    Map(BTreeMap<String, Node>),
}

/// The effect of a node on the one that it overrides.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MergeMode {
    Merge,
    /// `!override`
    Replace,
    /// `!reset`
    Remove,
}

#[derive(Debug, Clone)]
pub(crate) struct Node {
    pub(crate) value: Value,
    /// The key of this node or of the list that contains it.
    pub(crate) key: Rc<str>,
    pub(crate) location: Location,
    /// The base of relative paths in this node.
    pub(crate) directory: Rc<Path>,
    pub(crate) merge_mode: MergeMode,
    /// The variables that are part of its text, with their values.
    pub(crate) variables: BTreeMap<String, String>,
    is_read: Cell<bool>,
}

impl Node {
    pub(crate) const fn new(value: Value, key: Rc<str>, location: Location, directory: Rc<Path>) -> Self {
        Self {
            value,
            key,
            location,
            directory,
            merge_mode: MergeMode::Merge,
            variables: BTreeMap::new(),
            is_read: Cell::new(false),
        }
    }

    /// Returns a new node at the same location.
    pub(crate) fn derive(&self, key: &str, value: Value) -> Self {
        let node = Self::new(value, key.into(), self.location.clone(), Rc::clone(&self.directory));
        Self { variables: self.variables.clone(), ..node }
    }

    /// Returns a diagnostic whose message is this node's key followed by `predicate`.
    pub(crate) fn problem(&self, predicate: impl AsRef<str>) -> Diagnostic {
        self.report(format!("`{}` {}", self.key, predicate.as_ref()))
    }

    /// Returns a diagnostic at this node.
    pub(crate) fn report(&self, message: impl Into<String>) -> Diagnostic {
        Diagnostic::new(message).at(&self.location)
    }

    pub(crate) const fn is_null(&self) -> bool {
        matches!(self.value, Value::Null)
    }

    pub(crate) const fn is_map(&self) -> bool {
        matches!(self.value, Value::Map(_))
    }

    /// Returns the value of a key, unless it is null or this node is not a map.
    pub(crate) fn get(&self, key: &str) -> Option<&Self> {
        let Value::Map(entries) = &self.value else { return None };
        self.is_read.set(true);
        entries.get(key).filter(|node| !node.is_null())
    }

    pub(crate) fn at(&self, path: &[&str]) -> Option<&Self> {
        path.iter().try_fold(self, |node, key| node.get(key))
    }

    pub(crate) fn require(&self, key: &str) -> Result<&Self> {
        self.get(key).ok_or_else(|| self.problem(format!("needs `{key}`")))
    }

    pub(crate) fn text(&self) -> Result<&str> {
        self.is_read.set(true);
        match &self.value {
            Value::Scalar(text) => Ok(text),
            Value::Map(_) => Err(self.problem("must be a string").hint("quote a value that contains `: `")),
            _ => Err(self.problem("must be a string")),
        }
    }

    /// Returns the text of a key. An empty one counts as absent, because unset variables produce it.
    pub(crate) fn text_of(&self, key: &str) -> Result<Option<&str>> {
        Ok(self.get(key).map(Self::text).transpose()?.filter(|text| !text.is_empty()))
    }

    /// Parses the text. `expected` completes the message "must be …".
    pub(crate) fn parse<T>(&self, expected: &str, parse: impl FnOnce(&str) -> Option<T>) -> Result<T> {
        parse(self.text()?.trim()).ok_or_else(|| self.problem(format!("must be {expected}")))
    }

    pub(crate) fn number<T: FromStr>(&self) -> Result<T> {
        self.parse("a whole number in range", |text| text.parse().ok())
    }

    pub(crate) fn boolean(&self) -> Result<bool> {
        self.parse("`true` or `false`", |text| match text.to_ascii_lowercase().as_str() {
            "true" | "yes" | "y" | "on" => Some(true),
            "false" | "no" | "n" | "off" => Some(false),
            _ => None,
        })
    }

    /// Returns a boolean key, which is false if absent.
    pub(crate) fn flag(&self, key: &str) -> Result<bool> {
        self.get(key).map_or(Ok(false), Self::boolean)
    }

    /// Returns the items of a list. A scalar counts as a list of one item.
    pub(crate) fn items(&self) -> Result<&[Self]> {
        match &self.value {
            Value::List(items) => {
                self.is_read.set(true);
                Ok(items)
            }
            Value::Scalar(_) => Ok(std::slice::from_ref(self)),
            _ => Err(self.problem("must be a list")),
        }
    }

    pub(crate) fn items_of(&self, key: &str) -> Result<&[Self]> {
        self.get(key).map_or(Ok(&[]), Self::items)
    }

    pub(crate) fn texts_of(&self, key: &str) -> Result<Vec<&str>> {
        self.items_of(key)?.iter().map(Self::text).collect()
    }

    /// Returns the entries of a map, including those with a null value.
    pub(crate) fn entries(&self) -> Result<Vec<(&str, &Self)>> {
        let Value::Map(entries) = &self.value else { return Err(self.problem("must be a map")) };
        self.is_read.set(true);
        Ok(entries.iter().map(|(key, node)| (key.as_str(), node)).collect())
    }

    pub(crate) fn entries_of(&self, key: &str) -> Result<Vec<(&str, &Self)>> {
        self.get(key).map_or(Ok(Vec::new()), Self::entries)
    }

    /// Returns the definition of `name` in a top-level section, which can be null.
    pub(crate) fn definition(&self, section: &str, name: &str) -> Option<&Self> {
        match &self.get(section)?.value {
            Value::Map(entries) => entries.get(name),
            _ => None,
        }
    }

    fn children(&self) -> Vec<&Self> {
        match &self.value {
            Value::List(items) => items.iter().collect(),
            Value::Map(entries) => entries.values().collect(),
            _ => Vec::new(),
        }
    }

    pub(crate) fn is_read(&self) -> bool {
        self.is_read.get()
    }

    /// Marks this node and its descendants as read.
    pub(crate) fn mark_read(&self) {
        self.is_read.set(true);
        self.children().into_iter().for_each(Self::mark_read);
    }

    /// Calls `visit` with the dotted path of each outermost node that has content and was not read.
    /// Skips extensions, whose keys start with `x-`.
    pub(crate) fn visit_unread(&self, path: &str, visit: &mut impl FnMut(&str, &Self)) {
        let children = self.children();
        if self.key.starts_with("x-") || children.is_empty() && !matches!(self.value, Value::Scalar(_)) {
            return;
        }
        if !self.is_read.get() {
            return visit(path, self);
        }
        for child in children {
            let path = if self.is_map() { format!("{path}.{}", child.key) } else { path.to_owned() };
            child.visit_unread(path.trim_start_matches('.'), visit);
        }
    }

    /// Returns the number of levels of this tree.
    pub(crate) fn depth(&self) -> usize {
        1 + self.children().into_iter().map(Self::depth).max().unwrap_or_default()
    }

    fn size(&self) -> usize {
        let text = if let Value::Scalar(text) = &self.value { text.len() } else { 0 };
        let variables: usize = self.variables.values().map(String::len).sum();
        NODE_SIZE + self.key.len() + text + variables + self.children().into_iter().map(Self::size).sum::<usize>()
    }
}

/// The memory that a project may still use. Aliases, variables, `extends` and `include` can each
/// multiply the size of their input.
#[derive(Debug)]
pub(crate) struct Budget {
    limit: usize,
    remaining: usize,
}

impl Budget {
    pub(crate) const fn new() -> Self {
        Self::with_limit(MAX_TREE_BYTES)
    }

    pub(crate) const fn with_limit(limit: usize) -> Self {
        Self { limit, remaining: limit }
    }

    pub(crate) fn charge(&mut self, bytes: usize) -> Result<()> {
        self.remaining = self.remaining.checked_sub(bytes).ok_or_else(|| {
            Diagnostic::new(format!("the project expands beyond the limit of {} MiB", self.limit >> 20))
                .hint("look for aliases, variables or `extends` that repeat each other")
        })?;
        Ok(())
    }

    pub(crate) fn charge_node(&mut self) -> Result<()> {
        self.charge(NODE_SIZE)
    }

    pub(crate) fn copy(&mut self, node: &Node) -> Result<Node> {
        self.charge(node.size())?;
        Ok(node.clone())
    }
}
