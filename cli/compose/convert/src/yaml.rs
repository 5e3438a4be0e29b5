//! YAML composer: builds the document tree from parser events, and expands aliases and merge keys.

use std::{collections::BTreeMap, path::Path, rc::Rc, sync::Arc};

use serde_saphyr::granit_parser::{Event, Parser, ScalarStyle, StrInput};

use crate::{
    diagnostic::{Diagnostic, Location, Result},
    files,
    node::{Budget, MergeMode, Node, Value},
};

/// Maximum nesting depth of lists and maps in a Compose file.
/// Manual: limits/compose
const MAX_DEPTH: usize = 64;

/// The memory for recognising a Compose file, which the daemon also does, in bytes. A file that needs
/// more is recognised by its lines.
const DETECTION_MEMORY: usize = 8 << 20;

/// Returns whether a file has the top-level keys of a Compose file and not those of a manifest.
#[must_use]
pub fn is_compose_file(bytes: &[u8]) -> bool {
    // The manifest reader reports why a file cannot be decoded or parsed.
    let Ok(text) = files::decode(bytes, "") else { return false };
    let has_line = |key: &str| text.lines().any(|line| line.starts_with(key));
    if has_line("kind:") || !text.contains("services") && !has_line("include:") {
        return false;
    }
    match parse(&text, "", Path::new("/"), &mut Budget::with_limit(DETECTION_MEMORY)).as_deref() {
        Ok([root, ..]) => root.get("kind").is_none() && root.get("services").or(root.get("include")).is_some(),
        _ => has_line("services:"),
    }
}

/// Parses the non-empty documents of a file. Relative paths in them refer to `directory`.
pub(crate) fn parse(text: &str, file: &str, directory: &Path, budget: &mut Budget) -> Result<Vec<Node>> {
    let events = Parser::new_from_str(text);
    let mut composer =
        Composer { text, events, file: file.into(), directory: directory.into(), budget, anchors: BTreeMap::new() };
    let mut documents = Vec::new();
    loop {
        match composer.next_event()? {
            (Event::StreamEnd { .. }, _) => return Ok(documents),
            (event, location) if event.is_node() => {
                let root = composer.node(event, location, &"".into(), 0)?;
                documents.extend(Some(root).filter(|root| !root.is_null()));
            }
            _ => {}
        }
    }
}

/// Points out a no-break space at or just before a syntax error. Text from a web page has them, and
/// they look like spaces.
fn no_break_space_hint(text: &str, error_line: usize) -> Option<String> {
    let mut nearby = (1..=error_line).zip(text.lines()).skip(error_line.saturating_sub(2));
    let (number, _) = nearby.find(|(_, line)| line.contains('\u{a0}'))?;
    Some(format!("replace the no-break space (U+00A0) on line {number} with a space"))
}

struct Composer<'a> {
    text: &'a str,
    events: Parser<'a, StrInput<'a>>,
    file: Arc<str>,
    directory: Rc<Path>,
    budget: &'a mut Budget,
    anchors: BTreeMap<usize, Node>,
}

impl<'a> Composer<'a> {
    fn next_event(&mut self) -> Result<(Event<'a>, Location)> {
        let location = |line: usize| Location { file: Arc::clone(&self.file), line: line.max(1) };
        match self.events.next_event() {
            Some(Ok((event, span))) => Ok((event, location(span.start.line()))),
            Some(Err(error)) => {
                let line = error.marker().line();
                let message = format!("invalid YAML: {}", error.info());
                Err(Diagnostic { location: Some(location(line)), message, hint: no_break_space_hint(self.text, line) })
            }
            None => Err(Diagnostic::new("invalid YAML: expected a value").at(&location(1))),
        }
    }

    /// Composes the node that starts with `event` and is inside `depth` lists and maps.
    fn node(&mut self, event: Event<'a>, location: Location, key: &Rc<str>, depth: usize) -> Result<Node> {
        let at = |error: Diagnostic| error.at(&location);
        let too_deep = || at(Diagnostic::new(format!("lists and maps are nested more than {MAX_DEPTH} levels deep")));
        self.budget.charge_node().map_err(at)?;
        let (value, anchor, tag) = match event {
            Event::Alias { anchor_id: anchor, .. } => {
                let recursive = || at(Diagnostic::new("the alias refers to a value that contains it"));
                let mut node = self.budget.copy(self.anchors.get(&anchor).ok_or_else(recursive)?).map_err(at)?;
                node.key = Rc::clone(key);
                return if depth + node.depth() > MAX_DEPTH { Err(too_deep()) } else { Ok(node) };
            }
            Event::Scalar { value: text, style, anchor_id: anchor, tag, .. } => {
                files::check_decoded(&text).map_err(at)?;
                let is_plain = matches!(style, ScalarStyle::Plain { .. });
                let is_string = !is_plain || tag.as_ref().is_some_and(|it| it.original() == "!!str");
                let is_null = !is_string && matches!(&*text, "" | "~" | "null" | "Null" | "NULL");
                (if is_null { Value::Null } else { Value::Scalar(text.into_owned()) }, anchor, tag)
            }
            _ if depth == MAX_DEPTH => return Err(too_deep()),
            Event::SequenceStart { anchor_id: anchor, tag, .. } => (self.sequence(key, depth + 1)?, anchor, tag),
            Event::MappingStart { anchor_id: anchor, tag, .. } => (self.mapping(depth + 1)?, anchor, tag),
            _ => return Err(at(Diagnostic::new("invalid YAML: expected a value"))),
        };
        let mut node = Node::new(value, Rc::clone(key), location, Rc::clone(&self.directory));
        node.merge_mode = match tag.map(|tag| tag.original()).as_deref() {
            Some("!reset") => MergeMode::Remove,
            Some("!override") => MergeMode::Replace,
            None | Some("!!str" | "!!int" | "!!float" | "!!bool" | "!!null" | "!!seq" | "!!map" | "!!merge") => {
                MergeMode::Merge
            }
            // The tag is not shown, because it may be an unquoted password.
            Some(_) => return Err(node.problem("has an unknown YAML tag").hint("quote a value that starts with `!`")),
        };
        if anchor != 0 {
            self.anchors.insert(anchor, self.budget.copy(&node).map_err(|error| error.at(&node.location))?);
        }
        Ok(node)
    }

    fn sequence(&mut self, key: &Rc<str>, depth: usize) -> Result<Value> {
        let mut items = Vec::new();
        loop {
            match self.next_event()? {
                (Event::SequenceEnd { .. }, _) => return Ok(Value::List(items)),
                (event, location) => items.push(self.node(event, location, key, depth)?),
            }
        }
    }

    fn mapping(&mut self, depth: usize) -> Result<Value> {
        let (mut entries, mut defaults) = (BTreeMap::<String, Node>::new(), Vec::new());
        loop {
            let key = match self.next_event()? {
                (Event::MappingEnd { .. }, _) => break,
                (event, location) => self.node(event, location, &"".into(), depth)?,
            };
            let name = match key.value {
                Value::Scalar(name) => name,
                Value::Null => "null".to_owned(),
                _ => return Err(key.report("a key must be a string").hint("quote a value that starts with `{{`")),
            };
            let (event, _) = self.next_event()?;
            let mut value = self.node(event, key.location.clone(), &name.as_str().into(), depth)?;
            value.location = key.location;
            match (name.as_str(), entries.get(&name)) {
                ("<<", _) => match value.value {
                    Value::List(maps) => defaults.extend(maps),
                    _ => defaults.push(value),
                },
                (_, Some(first)) => {
                    return Err(value.problem(format!("is already defined on line {}", first.location.line)));
                }
                (_, None) => drop(entries.insert(name, value)),
            }
        }
        for default in defaults {
            let Value::Map(merged) = default.value else { return Err(default.problem("must be a map")) };
            for (name, value) in merged {
                entries.entry(name).or_insert(value);
            }
        }
        Ok(Value::Map(entries))
    }
}
