//! The field table: types and fields from `fields.txt`, with support levels from `labels.txt`.
//!
//! Parsing cannot fail. An unrecognised word leaves its field refused, which the schema tests
//! detect.
//!
//! Invariant: a field is honoured only if a line of `labels.txt` marks it as honoured.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::LazyLock,
};

use quorate_objects::kinds::Kind;

/// The field table, parsed on first use.
pub(super) static TABLE: LazyLock<FieldTable> =
    LazyLock::new(|| FieldTable::parse(include_str!("fields.txt"), include_str!("labels.txt")).0);

/// The support level of a field.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum SupportLevel {
    /// The field behaves as in Kubernetes.
    Honoured,
    /// The field is stored but has no effect, and the client gets a warning.
    Warned,
    /// An object that sets the field is rejected.
    Refused,
    /// The server sets the field. A user's value is accepted and dropped.
    Server,
}

/// The type of a field.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FieldType {
    /// A string.
    String,
    /// A 32-bit integer.
    Int32,
    /// A 64-bit integer.
    Int64,
    /// A number.
    Number,
    /// True or false.
    Boolean,
    /// An integer, or a string such as `25%` or a port name.
    IntOrString,
    /// A quantity such as `500m` or `64Mi`, or a number.
    Quantity,
    /// A time as RFC 3339.
    Time,
    /// Bytes as base64 (RFC 4648, with padding).
    Bytes,
    /// Any JSON value.
    Any,
    /// A list.
    List(Box<FieldType>),
    /// A map with string keys.
    Map(Box<FieldType>),
    /// An object of the named type.
    Object(&'static str),
}

/// The strategic merge strategy of a field (Kubernetes' `x-kubernetes-patch-strategy` and
/// `-merge-key`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MergeStrategy {
    /// The new value replaces the old one. Used for scalars and atomic lists.
    Replace,
    /// Merged per field or key. Used for objects and maps.
    Fields,
    /// Merged per field, dropping the fields that the new value lacks (`retainKeys`). Used for
    /// unions.
    RetainKeys,
    /// Merged per item, matching items by this field.
    ByKey(&'static str),
    /// As [`ByKey`](Self::ByKey), and within an item as [`RetainKeys`](Self::RetainKeys).
    ByKeyRetainKeys(&'static str),
    /// The union of two lists of distinct scalars.
    Set,
}

/// All types, by name.
pub(super) struct FieldTable {
    pub(super) types: BTreeMap<&'static str, TypeRow>,
}

/// A type and its fields.
#[derive(Debug, Default)]
pub(super) struct TypeRow {
    pub(super) name: &'static str,
    pub(super) fields: BTreeMap<&'static str, FieldRow>,
}

/// A field.
#[derive(Debug)]
pub(super) struct FieldRow {
    pub(super) type_: FieldType,
    pub(super) required: bool,
    pub(super) merge: MergeStrategy,
    /// Whether server-side apply treats the field, or each of its items, as atomic.
    pub(super) atomic: bool,
    pub(super) rule: Rule,
    /// Rules for map keys by prefix, for labels and annotations with special meaning.
    pub(super) keys: Vec<(&'static str, Rule)>,
}

/// A line of `labels.txt`: `label [unless VALUE,…] [:: reason [| hint]]`.
#[derive(Debug, Clone)]
pub(super) struct Rule {
    pub(super) label: SupportLevel,
    pub(super) unless: Vec<&'static str>,
    pub(super) reason: &'static str,
    pub(super) hint: Option<&'static str>,
}

impl Rule {
    /// Returns whether the rule's `unless` list allows this value.
    pub(super) fn allows(&self, text: &str) -> bool {
        self.unless.iter().any(|value| match value.strip_suffix('*') {
            Some("*/") => text.contains('/'),
            Some(prefix) => text.starts_with(prefix),
            None => *value == text,
        })
    }
}

impl FieldTable {
    /// Parses both tables. Also returns the lines of `labels` that match no field.
    pub(super) fn parse(fields: &'static str, labels: &'static str) -> (Self, Vec<String>) {
        let mut types = BTreeMap::<_, TypeRow>::new();
        for (name, line) in sections(fields) {
            let row = types.entry(name).or_insert_with(|| TypeRow { name, fields: BTreeMap::new() });
            if let Some((field, row_of_field)) = FieldRow::parse(line) {
                row.fields.insert(field, row_of_field);
            }
        }
        let mut table = Self { types };
        let mut unmatched = Vec::new();
        let mut lines: Vec<_> = sections(labels)
            .filter(|(_, line)| !line.is_empty())
            .flat_map(|(names, line)| names.split(' ').map(move |name| (name, line)))
            .collect();
        // `*` and `**` set the default for their section, so apply those first.
        lines.sort_by_key(|(_, line)| !line.starts_with('*'));
        for (name, line) in &lines {
            if !table.apply_label(name, line) {
                unmatched.push(format!("{name}: {line}"));
            }
        }
        let mut labelled = lines.iter().map(|(name, _)| *name).collect();
        for (name, line) in &lines {
            if let Some(rule) = line.strip_prefix("** ") {
                table.label_nested_types(name, &Rule::parse(rule), &mut labelled);
            }
        }
        (table, unmatched)
    }

    /// Applies one line of `labels.txt` and returns whether it matched any field.
    fn apply_label(&mut self, name: &str, line: &'static str) -> bool {
        let Some(row) = self.types.get_mut(name) else { return false };
        let Some((pattern, rest)) = line.split_once(' ') else { return false };
        let rule = Rule::parse(rest);
        if pattern == "*" || pattern == "**" {
            row.fields.values_mut().for_each(|field| field.rule = rule.clone());
            return !row.fields.is_empty();
        }
        if let Some((map, prefix)) = pattern.strip_suffix(']').and_then(|pattern| pattern.split_once('[')) {
            let Some(field) = row.fields.get_mut(map) else { return false };
            field.keys.push((prefix, rule));
            field.keys.sort_by_key(|(prefix, _)| std::cmp::Reverse(prefix.len()));
            return true;
        }
        row.fields.get_mut(pattern).map(|field| field.rule = rule).is_some()
    }

    /// Applies `rule` to the types below the honoured fields of a type, except the `labelled` ones.
    fn label_nested_types(&mut self, name: &str, rule: &Rule, labelled: &mut BTreeSet<&'static str>) {
        let fields = self.types.get(name).into_iter().flat_map(|row| row.fields.values());
        let honoured = fields.filter(|field| field.rule.label == SupportLevel::Honoured);
        let nested: Vec<_> = honoured.filter_map(|field| field.type_.innermost()).collect();
        for (name, _) in nested {
            if labelled.insert(name)
                && let Some(row) = self.types.get_mut(name)
            {
                row.fields.values_mut().for_each(|field| field.rule = rule.clone());
                self.label_nested_types(name, rule, labelled);
            }
        }
    }

    /// Returns the type of a served built-in kind. A registered kind has none, even if it shares
    /// its name with a built-in type.
    pub(super) fn for_kind(&self, kind: &Kind) -> Option<&TypeRow> {
        self.types.get(&*kind.kind).filter(|_| kind.is_served() && kind.is_builtin())
    }
}

/// Iterates over the lines of a table as (section, entry) pairs. A section heading yields an empty
/// entry.
fn sections(text: &'static str) -> impl Iterator<Item = (&'static str, &'static str)> {
    let mut section = "";
    text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).map(move |line| {
        if let Some(line) = line.strip_prefix("  ") {
            (section, line.trim())
        } else {
            section = line.trim();
            (section, "")
        }
    })
}

impl FieldRow {
    fn parse(line: &'static str) -> Option<(&'static str, Self)> {
        let mut words = line.split_whitespace();
        let (name, type_) = (words.next()?, FieldType::parse(words.next()?));
        let mut row = Self {
            merge: MergeStrategy::default_for(&type_),
            type_,
            required: false,
            atomic: false,
            rule: Rule { label: SupportLevel::Refused, unless: Vec::new(), reason: "it has no label", hint: None },
            keys: Vec::new(),
        };
        for word in words {
            row.merge = match (word, row.merge) {
                ("retainKeys", MergeStrategy::ByKey(key)) => MergeStrategy::ByKeyRetainKeys(key),
                ("retainKeys", _) => MergeStrategy::RetainKeys,
                ("set", _) => MergeStrategy::Set,
                (_, merge) => word.strip_prefix("key=").map_or(merge, MergeStrategy::ByKey),
            };
            row.required |= word == "required";
            row.atomic |= word == "atomic";
        }
        Some((name, row))
    }
}

impl Rule {
    fn parse(text: &'static str) -> Self {
        let (words, why) = text.split_once("::").unwrap_or((text, ""));
        let (reason, hint) = why.split_once('|').map_or((why, None), |(reason, hint)| (reason, Some(hint.trim())));
        let (label, unless) = words.split_once(" unless ").unwrap_or((words, ""));
        Self {
            label: match label.trim() {
                "honoured" => SupportLevel::Honoured,
                "warned" => SupportLevel::Warned,
                "server" => SupportLevel::Server,
                _ => SupportLevel::Refused,
            },
            unless: unless.split(',').map(str::trim).filter(|value| !value.is_empty()).collect(),
            reason: reason.trim(),
            hint,
        }
    }
}

impl MergeStrategy {
    /// Returns the default merge strategy of a type.
    pub(super) const fn default_for(type_: &FieldType) -> Self {
        match type_ {
            FieldType::Object(_) | FieldType::Map(_) => Self::Fields,
            _ => Self::Replace,
        }
    }
}

impl FieldType {
    /// Parses a type in the syntax of `schema/fields.txt`. Any non-primitive name is an object
    /// type.
    #[must_use]
    pub fn parse(text: &'static str) -> Self {
        let inner = |open, close| text.strip_prefix(open).and_then(|rest| rest.strip_suffix(close));
        if let Some(item) = inner('[', ']') {
            return Self::List(Box::new(Self::parse(item)));
        }
        if let Some(value) = inner('{', '}') {
            return Self::Map(Box::new(Self::parse(value)));
        }
        match text {
            "string" => Self::String,
            "int32" => Self::Int32,
            "int64" => Self::Int64,
            "number" => Self::Number,
            "boolean" => Self::Boolean,
            "int-or-string" => Self::IntOrString,
            "quantity" => Self::Quantity,
            "time" => Self::Time,
            "bytes" => Self::Bytes,
            "any" => Self::Any,
            name => Self::Object(name),
        }
    }

    /// Returns the name of an object type.
    #[must_use]
    pub const fn object_name(&self) -> Option<&'static str> {
        match self {
            Self::Object(name) => Some(name),
            _ => None,
        }
    }

    /// Returns the object type inside any lists and maps, and the path suffix that reaches it.
    pub(super) fn innermost(&self) -> Option<(&'static str, &'static str)> {
        match self {
            Self::Object(name) => Some((name, "")),
            Self::List(item) => item.innermost().map(|(name, _)| (name, "[]")),
            Self::Map(value) => value.innermost().map(|(name, _)| (name, "[]")),
            _ => None,
        }
    }

    /// Describes the type for error messages.
    pub(super) const fn description(&self) -> &'static str {
        match self {
            Self::String => "a string",
            Self::Int32 | Self::Int64 => "an integer",
            Self::Number => "a number",
            Self::Boolean => "true or false",
            Self::IntOrString => "an integer or a string",
            Self::Quantity => "a quantity such as `500m` or `64Mi`",
            Self::Time => "a time such as `2027-01-15T08:00:00Z`",
            Self::Bytes => "base64",
            Self::Any => "anything",
            Self::List(_) => "a list",
            Self::Map(_) | Self::Object(_) => "a map",
        }
    }
}

impl fmt::Display for FieldType {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::String => formatter.write_str("string"),
            Self::Int32 => formatter.write_str("int32"),
            Self::Int64 => formatter.write_str("int64"),
            Self::Number => formatter.write_str("number"),
            Self::Boolean => formatter.write_str("boolean"),
            Self::IntOrString => formatter.write_str("int-or-string"),
            Self::Quantity => formatter.write_str("quantity"),
            Self::Time => formatter.write_str("time"),
            Self::Bytes => formatter.write_str("bytes"),
            Self::Any => formatter.write_str("any"),
            Self::List(item) => write!(formatter, "[{item}]"),
            Self::Map(value) => write!(formatter, "{{{value}}}"),
            Self::Object(name) => formatter.write_str(name),
        }
    }
}
