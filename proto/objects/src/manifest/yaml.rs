//! YAML parsing with line numbers. This is the only file that uses serde-saphyr's deserializer.
//!
//! Invariant: a value and its [`SourceSpan`] have the same structure.

use std::{collections::BTreeMap, fmt};

use serde::{
    Deserialize, Deserializer,
    de::{self, MapAccess, SeqAccess, Visitor},
};
use serde_json::{Map, Number, Value};
use serde_saphyr::{
    DuplicateKeyPolicy, MergeKeyPolicy, MessageFormatter as _, NonFiniteFloatPolicy, Spanned, UserMessageFormatter,
    budget::BudgetBreach,
};

use crate::schema::{Path, Step, one_line, sanitize};

use super::{MAX_BYTES, MAX_DEPTH, MAX_DOCUMENTS, MAX_VALUES, error::ManifestError};

/// Maximum number of values in all anchors. A value counts once per anchor that contains it.
const MAX_ANCHORED: usize = 20_000;

/// Maximum total size of scalars in bytes after alias expansion.
const MAX_TEXT: usize = 4 * MAX_BYTES;

/// Maximum length of a parser message in characters.
const MAX_MESSAGE_CHARS: usize = 400;

/// The source lines of a value and its children.
#[derive(Debug, Clone)]
pub(super) struct SourceSpan {
    /// The line of the value's key, or of the value itself if it has no key.
    line: u64,
    children: SpanChildren,
}

#[derive(Debug, Clone)]
enum SpanChildren {
    Leaf,
    Items(Vec<SourceSpan>),
    Fields(BTreeMap<String, SourceSpan>),
}

impl SourceSpan {
    /// Returns the line of the value at `path`, or of its closest existing ancestor.
    pub(super) fn line(&self, path: &Path) -> u64 {
        let mut span = self;
        for step in &path.0 {
            let next = match (step, &span.children) {
                (Step::Index(index), SpanChildren::Items(items)) => items.get(*index),
                (Step::Field(name) | Step::Key(name), SpanChildren::Fields(fields)) => fields.get(name),
                _ => None,
            };
            match next {
                Some(next) => span = next,
                None => break,
            }
        }
        span.line
    }

    pub(super) const fn first_line(&self) -> u64 {
        self.line
    }

    /// Returns the spans of the items in this map's list `name`.
    pub(super) fn into_items(self, name: &str) -> Vec<Self> {
        let SpanChildren::Fields(mut fields) = self.children else { return Vec::new() };
        match fields.remove(name).map(|span| span.children) {
            Some(SpanChildren::Items(items)) => items,
            _ => Vec::new(),
        }
    }
}

/// Parses all non-empty documents in `text`.
pub(super) fn documents(text: &str, file: &str) -> Result<Vec<(Value, SourceSpan)>, ManifestError> {
    if text.len() > MAX_BYTES {
        return Err(ManifestError::TooLarge { file: file.to_owned(), bytes: text.len() });
    }
    let options = serde_saphyr::options! {
        budget: serde_saphyr::budget! {
            max_documents: MAX_DOCUMENTS,
            max_depth: MAX_DEPTH,
            max_nodes: MAX_VALUES,
            max_recorded_anchor_events: MAX_ANCHORED,
            max_recorded_anchor_bytes: MAX_TEXT,
            max_total_scalar_bytes: MAX_TEXT,
            enforce_alias_anchor_ratio: false, // Every object may alias the same labels.
        },
        duplicate_keys: DuplicateKeyPolicy::Error,
        merge_keys: MergeKeyPolicy::Merge,
        non_finite_float_policy: NonFiniteFloatPolicy::Reject,
        reject_unsupported_tags: true,
        legacy_octal_numbers: true,
        with_snippet: false,
    };
    serde_saphyr::from_multiple_with_options::<Spanned<Node>>(text, options)
        .map(|documents| documents.into_iter().map(Node::into_value_and_span).collect())
        .map_err(|error| parse_error(error, file))
}

fn parse_error(error: serde_saphyr::Error, file: &str) -> ManifestError {
    use serde_saphyr::Error;
    let mut plain = error.without_snippet();
    // Report the line of the alias, not of its anchor.
    let line = plain.location().map_or(1, |location| location.line().max(1));
    while let Error::AliasError { error, .. } = plain {
        plain = error;
    }
    let written_out = Some("replace the aliases with their values");
    let (message, hint) = match plain {
        Error::Budget { breach, .. } => match breach {
            BudgetBreach::Documents { .. } => (format!("more than {MAX_DOCUMENTS} documents"), Some("split the file")),
            BudgetBreach::Depth { .. } => {
                (format!("lists and maps are nested more than {MAX_DEPTH} levels deep"), None)
            }
            BudgetBreach::Nodes { .. } | BudgetBreach::Events { .. } => {
                (format!("more than {MAX_VALUES} values"), Some("split the file"))
            }
            BudgetBreach::RecordedAnchorEvents { .. }
            | BudgetBreach::RecordedAnchorBytes { .. }
            | BudgetBreach::ScalarBytes { .. } => {
                ("anchors (`&`) and aliases (`*`) expand beyond the size limit".to_owned(), written_out)
            }
            _ => (UserMessageFormatter.format_message(plain).into_owned(), None),
        },
        Error::UnknownAnchor { .. } => (
            "alias (`*`) refers to an anchor (`&`) that is not defined earlier in the same document".to_owned(),
            written_out,
        ),
        Error::DuplicateMappingKey { key: Some(key), .. } => (
            format!("duplicate key `{}`", sanitize(key)),
            Some("remove one of the two, because only one would be used"),
        ),
        _ => (UserMessageFormatter.format_message(plain).into_owned(), None),
    };
    ManifestError::Malformed {
        file: file.to_owned(),
        line,
        message: one_line(&message, MAX_MESSAGE_CHARS),
        hint: hint.map(str::to_owned),
        source: Box::new(error),
    }
}

/// A parsed value whose children carry line numbers.
enum Node {
    Scalar(Value),
    List(Vec<Spanned<Self>>),
    Map(BTreeMap<String, (u64, Spanned<Self>)>),
}

impl Node {
    fn into_value_and_span(node: Spanned<Self>) -> (Value, SourceSpan) {
        let line = node.referenced.line();
        match node.value {
            Self::Scalar(value) => (value, SourceSpan { line, children: SpanChildren::Leaf }),
            Self::List(items) => {
                let (values, spans) = items.into_iter().map(Self::into_value_and_span).unzip();
                (Value::Array(values), SourceSpan { line, children: SpanChildren::Items(spans) })
            }
            Self::Map(fields) => {
                let mut values = Map::new();
                let mut spans = BTreeMap::new();
                for (name, (line, node)) in fields {
                    let (value, span) = Self::into_value_and_span(node);
                    values.insert(name.clone(), value);
                    spans.insert(name, SourceSpan { line, ..span });
                }
                (Value::Object(values), SourceSpan { line, children: SpanChildren::Fields(spans) })
            }
        }
    }
}

impl<'de> Deserialize<'de> for Node {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(NodeVisitor)
    }
}

struct NodeVisitor;

impl<'de> Visitor<'de> for NodeVisitor {
    type Value = Node;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a JSON-compatible value")
    }

    fn visit_unit<E>(self) -> Result<Node, E> {
        Ok(Node::Scalar(Value::Null))
    }

    fn visit_bool<E>(self, value: bool) -> Result<Node, E> {
        Ok(Node::Scalar(Value::Bool(value)))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Node, E> {
        Ok(Node::Scalar(value.into()))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Node, E> {
        Ok(Node::Scalar(value.into()))
    }

    fn visit_f64<E: de::Error>(self, value: f64) -> Result<Node, E> {
        let number = Number::from_f64(value).ok_or_else(|| E::custom("a number must be finite"))?;
        Ok(Node::Scalar(Value::Number(number)))
    }

    fn visit_str<E>(self, value: &str) -> Result<Node, E> {
        Ok(Node::Scalar(value.into()))
    }

    fn visit_string<E>(self, value: String) -> Result<Node, E> {
        Ok(Node::Scalar(value.into()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Node, A::Error> {
        let mut list = Vec::new();
        while let Some(item) = items.next_element()? {
            list.push(item);
        }
        Ok(Node::List(list))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Node, A::Error> {
        let mut map = BTreeMap::new();
        while let Some((name, value)) = entries.next_entry::<Spanned<String>, _>()? {
            let line = name.referenced.line();
            // `1` and `"1"` are two keys in YAML and one in JSON.
            if map.insert(name.value.clone(), (line, value)).is_some() {
                return Err(de::Error::custom(format!("duplicate key `{}`", sanitize(&name.value))));
            }
        }
        Ok(Node::Map(map))
    }
}
