//! YAML composer: builds JSON values with line numbers from parser events, as `kubectl` does.
//!
//! Where `kubectl` silently drops or changes data, such as the first of two duplicate keys, the
//! value is the same as in `kubectl` and its span carries a warning.

use std::collections::BTreeMap;

use quorate_objects::quoting::{one_line, sanitize};
use serde_json::{Map, Value};
use serde_saphyr::granit_parser::{ErrorKind, Event, Parser, ScalarStyle, ScanError, StrInput, Tag};

use super::{
    MAX_BYTES, MAX_DEPTH, MAX_FILE_BYTES, MAX_FILE_VALUES,
    error::ManifestError,
    repair, scalar,
    span::{SourceSpan, SpanChildren},
    stream::{self, Chunk},
};

/// Maximum length of a parser message in characters.
const MAX_MESSAGE_CHARS: usize = 400;

/// Approximate size of a value in memory without its text, in bytes.
const VALUE_SIZE: usize = 128;

/// Anchors and aliases may copy this many bytes, plus [`ALIAS_RATIO`] times the size of the input.
const ALIAS_BYTES: usize = 8 << 20;
const ALIAS_RATIO: usize = 8;

/// Repairs may parse this many times the size limit of the input.
const REPAIR_RATIO: usize = 4;

/// The prefix of the standard tags, which `!!` abbreviates.
const STANDARD_TAGS: &str = "tag:yaml.org,2002:";

/// Limits and strictness for one type of input.
#[derive(Debug, Clone, Copy)]
pub(super) struct Options {
    max_bytes: usize,
    max_values: usize,
    reject_duplicate_keys: bool,
    /// Whether decoding replaced invalid bytes with U+FFFD.
    lossy: bool,
}

impl Options {
    /// Options for a single value, whose caller cannot report warnings.
    pub(super) const VALUE: Self =
        Self { max_bytes: MAX_BYTES, max_values: 250_000, reject_duplicate_keys: true, lossy: false };

    /// Options for a manifest file.
    pub(super) const fn file(lossy: bool) -> Self {
        Self { max_bytes: MAX_FILE_BYTES, max_values: MAX_FILE_VALUES, reject_duplicate_keys: false, lossy }
    }
}

/// A value and its location.
#[derive(Clone)]
pub(super) struct Node {
    pub(super) value: Value,
    pub(super) span: SourceSpan,
}

/// The resources that the rest of the input may use.
#[derive(Clone, Copy)]
struct Budget {
    values: usize,
    alias_bytes: usize,
}

enum Failure {
    Syntax(ScanError),
    Invalid { line: u64, message: String, hint: Option<&'static str> },
}

/// Parses all non-empty documents in `text`.
pub(super) fn documents(text: &str, file: &str, options: Options) -> Result<Vec<Node>, ManifestError> {
    let mut budget = Budget { values: options.max_values, alias_bytes: ALIAS_BYTES + ALIAS_RATIO * text.len() };
    let mut repair_budget = REPAIR_RATIO * options.max_bytes;
    let mut documents = Vec::new();
    stream::for_each_chunk(text, |chunk| {
        let composed = match Composer::run(chunk, options, budget) {
            Err(Failure::Syntax(error)) => match repair::repair(chunk.text, error, &mut repair_budget) {
                Ok(text) => Composer::run(Chunk { text: &text, ..chunk }, options, budget),
                Err(unrepairable) => return Err(syntax_error(unrepairable, chunk, file)),
            },
            composed => composed,
        };
        let (found, remaining) = composed.map_err(|failure| match failure {
            Failure::Syntax(error) => syntax_error(error, chunk, file),
            Failure::Invalid { line, message, hint } => ManifestError::Malformed {
                file: file.to_owned(),
                line,
                message,
                hint: hint.map(str::to_owned),
                source: None,
            },
        })?;
        budget = remaining;
        documents.extend(found);
        Ok(())
    })?;
    Ok(documents)
}

fn syntax_error(error: ScanError, chunk: Chunk<'_>, file: &str) -> ManifestError {
    let file_line = |line: usize| chunk.lines_before + line.max(1) as u64;
    let (message, hint) = match error.kind() {
        _ if chunk.text.contains('\0') => (
            "the file contains NUL bytes".to_owned(),
            Some("save it as UTF-8, or as UTF-16 with a byte order mark".to_owned()),
        ),
        ErrorKind::RecursionLimitExceeded => (too_deep(), None),
        ErrorKind::UnknownAnchor => (
            "alias (`*`) refers to an anchor (`&`) that is not defined earlier in the same document".to_owned(),
            Some(EXPAND_ALIASES.to_owned()),
        ),
        _ => {
            let dedented_line = repair::dedented_line(chunk.text).filter(|line| *line <= error.marker().line());
            let hint = dedented_line.map(|line| format!("check for an unclosed quote above line {}", file_line(line)));
            (one_line(&error.info(), MAX_MESSAGE_CHARS), hint)
        }
    };
    let line = file_line(error.marker().line());
    ManifestError::Malformed { file: file.to_owned(), line, message, hint, source: Some(Box::new(error)) }
}

const EXPAND_ALIASES: &str = "replace the aliases with their values";

fn too_deep() -> String {
    format!("lists and maps are nested more than {MAX_DEPTH} levels deep")
}

fn invalid(line: u64, message: impl Into<String>, hint: Option<&'static str>) -> Failure {
    Failure::Invalid { line, message: message.into(), hint }
}

struct Composer<'a> {
    events: Parser<'a, StrInput<'a>>,
    lines_before: u64,
    options: Options,
    budget: Budget,
    anchors: BTreeMap<usize, Node>,
}

impl<'a> Composer<'a> {
    /// Returns the non-empty documents of a chunk and the remaining budget.
    fn run(chunk: Chunk<'a>, options: Options, budget: Budget) -> Result<(Vec<Node>, Budget), Failure> {
        let events = Parser::new_from_str(chunk.text);
        let mut composer = Self { events, lines_before: chunk.lines_before, options, budget, anchors: BTreeMap::new() };
        let mut documents = Vec::new();
        loop {
            match composer.next_event()? {
                (Event::StreamEnd { .. }, _) => return Ok((documents, composer.budget)),
                (event, line) if event.is_node() => {
                    documents.extend(Some(composer.node(event, line, 0)?).filter(|node| !node.value.is_null()));
                }
                _ => {}
            }
        }
    }

    /// Returns the next event and its line in the file.
    fn next_event(&mut self) -> Result<(Event<'a>, u64), Failure> {
        match self.events.next_event().transpose().map_err(Failure::Syntax)? {
            Some((event, span)) => Ok((event, self.lines_before + span.start.line() as u64)),
            None => Err(invalid(self.lines_before, "expected a value", None)),
        }
    }

    /// Composes the node that starts with `event` and is inside `depth` lists and maps.
    fn node(&mut self, event: Event<'a>, line: u64, depth: usize) -> Result<Node, Failure> {
        let too_many =
            || invalid(line, format!("more than {} values", self.options.max_values), Some("split the file"));
        self.budget.values = self.budget.values.checked_sub(1).ok_or_else(too_many)?;
        let ((value, children), anchor, tag) = match event {
            Event::Alias { anchor_id: anchor, .. } => return self.alias(anchor, line, depth),
            Event::Scalar { value: text, style, anchor_id: anchor, tag, .. } => {
                let value = match tag.as_deref().map(standard_name) {
                    None if matches!(style, ScalarStyle::Plain { .. }) => scalar::plain(&text),
                    Some(Some(name)) => scalar::tagged(&text, &name),
                    _ => Ok(text.into_owned().into()),
                };
                ((value.map_err(|error| invalid(line, error.to_string(), None))?, SpanChildren::Leaf), anchor, tag)
            }
            _ if depth == MAX_DEPTH => return Err(invalid(line, too_deep(), None)),
            Event::SequenceStart { anchor_id: anchor, tag, .. } => (self.sequence(depth + 1)?, anchor, tag),
            Event::MappingStart { anchor_id: anchor, tag, .. } => (self.mapping(depth + 1)?, anchor, tag),
            _ => return Err(invalid(line, "expected a value", None)),
        };
        let warning = match tag.filter(|tag| standard_name(tag).is_none() && tag.original() != "!") {
            Some(tag) => Some(format!("has the unknown tag `{}`, which is ignored", sanitize(&tag.original())).into()),
            None if self.options.lossy && value.as_str().is_some_and(|text| text.contains('\u{fffd}')) => {
                Some("has invalid bytes, which are replaced with U+FFFD: save the file as UTF-8".into())
            }
            None => None,
        };
        let node = Node { value, span: SourceSpan { line, warning, children } };
        if anchor != 0 {
            self.budget.charge_copy(&node.value, line, depth)?;
            self.anchors.insert(anchor, node.clone());
        }
        Ok(node)
    }

    fn alias(&mut self, anchor: usize, line: u64, depth: usize) -> Result<Node, Failure> {
        let recursive = || invalid(line, "alias (`*`) refers to a value that contains it", None);
        let node = self.anchors.get(&anchor).ok_or_else(recursive)?;
        self.budget.charge_copy(&node.value, line, depth)?;
        Ok(Node { value: node.value.clone(), span: SourceSpan { line, ..node.span.clone() } })
    }

    fn sequence(&mut self, depth: usize) -> Result<(Value, SpanChildren), Failure> {
        let (mut values, mut spans) = (Vec::new(), Vec::new());
        loop {
            let (event, line) = self.next_event()?;
            if matches!(event, Event::SequenceEnd { .. }) {
                return Ok((Value::Array(values), SpanChildren::Items(spans)));
            }
            let Node { value, span } = self.node(event, line, depth)?;
            values.push(value);
            spans.push(span);
        }
    }

    fn mapping(&mut self, depth: usize) -> Result<(Value, SpanChildren), Failure> {
        let mut entries = Entries::default();
        loop {
            let (event, line) = self.next_event()?;
            let written = match &event {
                Event::MappingEnd { .. } => return Ok(entries.finish()),
                Event::Scalar { value, style: ScalarStyle::Plain { .. }, tag: None, .. } => Some(value.clone()),
                _ => None,
            };
            let key = self.node(event, line, depth)?;
            let (event, value_line) = self.next_event()?;
            let mut node = self.node(event, value_line, depth)?;
            if written.as_deref() == Some("<<") {
                entries.merge(node, line)?;
                continue;
            }
            let name = key_name(key.value, line)?;
            if let Some(written) = written.filter(|written| **written != *name) {
                let warning = format!("is written as `{}`: quote the key to keep its spelling", sanitize(&written));
                node.span.warning = Some(warning.into());
            }
            if self.options.reject_duplicate_keys && entries.is_explicit(&name) {
                let hint = "remove one of the two, because only one would be used";
                return Err(invalid(line, format!("{} `{}`", super::DUPLICATE_KEY, sanitize(&name)), Some(hint)));
            }
            node.span.line = line;
            entries.insert(name, node, KeySource::Explicit);
        }
    }
}

impl Budget {
    /// Accounts for a copy of `value` inside `depth` lists and maps, before the copy is made.
    fn charge_copy(&mut self, value: &Value, line: u64, depth: usize) -> Result<(), Failure> {
        let text_size = match value {
            Value::Array(_) | Value::Object(_) if depth == MAX_DEPTH => return Err(invalid(line, too_deep(), None)),
            Value::Array(items) => {
                items.iter().try_for_each(|item| self.charge_copy(item, line, depth + 1))?;
                0
            }
            Value::Object(map) => {
                map.values().try_for_each(|item| self.charge_copy(item, line, depth + 1))?;
                map.keys().map(String::len).sum()
            }
            _ => value.as_str().map_or(0, str::len),
        };
        self.alias_bytes = self.alias_bytes.checked_sub(VALUE_SIZE + text_size).ok_or_else(|| {
            invalid(line, "anchors (`&`) and aliases (`*`) expand beyond the size limit", Some(EXPAND_ALIASES))
        })?;
        Ok(())
    }
}

/// Returns `int` for `!!int`, and `None` for a tag that is not standard.
fn standard_name(tag: &Tag) -> Option<String> {
    tag.suffix_in_namespace(STANDARD_TAGS).map(|name| name.into_owned())
}

/// Converts a map key to the string that JSON requires.
fn key_name(key: Value, line: u64) -> Result<String, Failure> {
    match key {
        Value::String(name) => Ok(name),
        Value::Number(number) if number.is_f64() => Ok(number.as_f64().unwrap_or_default().to_string()),
        Value::Bool(_) | Value::Number(_) => Ok(key.to_string()),
        Value::Null => Err(invalid(line, "a map key must not be empty or null", Some("quote the key"))),
        Value::Array(_) | Value::Object(_) => {
            let hint = "if the file is a template with `{{ }}`, render it first";
            Err(invalid(line, "a map key must not be a list or a map", Some(hint)))
        }
    }
}

/// The origin of a map entry.
#[derive(Clone, Copy, PartialEq, Eq)]
enum KeySource {
    Explicit,
    Merged,
}

/// The entries of a map. As in Go's parser, the last entry for a key wins, even if it is merged.
#[derive(Default)]
struct Entries(BTreeMap<String, (Node, KeySource)>);

impl Entries {
    fn is_explicit(&self, name: &str) -> bool {
        self.0.get(name).is_some_and(|(_, source)| *source == KeySource::Explicit)
    }

    fn insert(&mut self, name: String, mut node: Node, source: KeySource) {
        if let Some((earlier, KeySource::Explicit)) = self.0.get(&name)
            && earlier.value != node.value
        {
            let cause = if source == KeySource::Merged { "is overridden by a later `<<`" } else { "is set twice" };
            node.span.warning = Some(format!("{cause}: the value on line {} is ignored", earlier.span.line).into());
        }
        self.0.insert(name, (node, source));
    }

    /// Inserts the entries of the value of a `<<` key. In a list of maps, the first one wins.
    fn merge(&mut self, Node { value, span }: Node, line: u64) -> Result<(), Failure> {
        let sources = match value {
            Value::Array(maps) => maps.into_iter().zip(span.into_items()).collect(),
            map => vec![(map, span)],
        };
        let mut merged = BTreeMap::new();
        for (map, span) in sources {
            let Value::Object(map) = map else {
                return Err(invalid(line, "the value of a merge key (`<<`) must be a map or a list of maps", None));
            };
            let mut spans = span.into_fields();
            for (name, value) in map {
                if let Some(span) = spans.remove(&name) {
                    merged.entry(name).or_insert(Node { value, span });
                }
            }
        }
        merged.into_iter().for_each(|(name, node)| self.insert(name, node, KeySource::Merged));
        Ok(())
    }

    fn finish(self) -> (Value, SpanChildren) {
        let (mut values, mut spans) = (Map::new(), BTreeMap::new());
        for (name, (Node { value, span }, _)) in self.0 {
            values.insert(name.clone(), value);
            spans.insert(name, span);
        }
        (Value::Object(values), SpanChildren::Fields(spans))
    }
}
