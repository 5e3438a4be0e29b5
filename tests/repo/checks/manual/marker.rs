//! Finds the comments that are rows of the manual, each with the code that it describes.

use std::collections::BTreeMap;

use super::{Source, code_of};

const PREFIX: &str = "Manual: ";

/// A paragraph of a comment that ends with `Manual: TABLE; CELL: VALUE; ...`.
pub(crate) struct Marker<'a> {
    pub(crate) source: &'a Source<'a>,
    line_number: usize,
    pub(crate) table: String,
    /// The part of the paragraph before the marker.
    pub(crate) text: String,
    pub(crate) cells: BTreeMap<String, String>,
    /// The attributes between the comment and the code.
    pub(crate) attributes: String,
    /// The item, field, variant, statement or match arm below the comment.
    pub(crate) code: String,
}

impl Marker<'_> {
    pub(crate) fn place(&self) -> String {
        format!("{}:{}", self.source.path, self.line_number)
    }
}

/// Returns the markers of a source.
pub(crate) fn find<'a>(source: &'a Source<'a>) -> Vec<Marker<'a>> {
    let mut markers = Vec::new();
    for (index, line) in source.lines.iter().enumerate() {
        if !comment_text(line).is_some_and(|text| text.starts_with(PREFIX)) {
            continue;
        }
        let (above, below) = source.lines.split_at(index);
        let marker: Vec<&str> = below.iter().map_while(|line| paragraph_text(line)).collect();
        let (table, cells) = parse(&marker.join(" ")[PREFIX.len()..]);

        let mut rest = &below[below.iter().take_while(|line| comment_text(line).is_some()).count()..];
        let mut attributes = String::new();
        while rest.first().is_some_and(|line| line.trim_start().starts_with("#[")) {
            let (attribute, after) = rest.split_at(statement_length(rest));
            attributes += &code_of(attribute);
            rest = after;
        }
        let code = code_of(&rest[..statement_length(rest)]);
        markers.push(Marker { source, line_number: index + 1, table, text: text(above), cells, attributes, code });
    }
    markers
}

fn comment_text(line: &str) -> Option<&str> {
    Some(line.trim_start().strip_prefix("//")?.trim_start_matches('/').trim())
}

/// Returns the text of a comment line, unless the line separates two paragraphs.
fn paragraph_text(line: &str) -> Option<&str> {
    comment_text(line).filter(|text| !text.is_empty())
}

/// Returns the paragraph with which `lines` end.
///
/// The doc comment of a flag is its help, which has no full stop. A plain comment below it adds further sentences.
fn text(lines: &[&str]) -> String {
    let length = lines.iter().rev().map_while(|line| paragraph_text(line)).count();
    let paragraph = &lines[lines.len() - length..];
    let (doc, plain): (Vec<&str>, Vec<&str>) = paragraph.iter().partition(|line| line.trim_start().starts_with("///"));
    let mut parts = Vec::new();
    for part in [doc, plain].into_iter().filter(|part| !part.is_empty()) {
        let mut joined = Vec::from_iter(part.into_iter().filter_map(comment_text)).join(" ");
        if !joined.trim_end_matches('*').ends_with('.') {
            joined.push('.');
        }
        parts.push(joined);
    }
    parts.join(" ")
}

/// Splits a marker into its table and its cells. A semicolon starts a cell only if a word and a colon follow it.
fn parse(marker: &str) -> (String, BTreeMap<String, String>) {
    let mut table = String::new();
    let mut cells: Vec<(String, String)> = Vec::new();
    for part in marker.split("; ") {
        let cell = part.split_once(": ").filter(|(key, _)| key.chars().all(|letter| letter.is_ascii_lowercase()));
        match (cell, cells.last_mut()) {
            (Some((key, value)), _) => cells.push((key.to_owned(), value.to_owned())),
            (None, Some((_, value))) => *value += &format!("; {part}"),
            (None, None) => table += part,
        }
    }
    (table, cells.into_iter().collect())
}

/// Returns the number of lines of the first statement. It relies on the indentation that rustfmt gives.
fn statement_length(lines: &[&str]) -> usize {
    let indentation = |line: &str| line.len() - line.trim_start().len();
    let Some((first, rest)) = lines.split_first() else { return 0 };
    let continues = |line: &&&str| {
        let is_continuation = line.trim_start().starts_with([')', ']', '}', '|']);
        line.is_empty()
            || indentation(line) > indentation(first)
            || indentation(line) == indentation(first) && is_continuation
    };
    1 + rest.iter().take_while(continues).count()
}

#[test]
fn marker_has_its_own_paragraph_its_cells_and_the_next_statement() {
    let text = "\
/// A reason for contributors.
///
/// Set the name
// It is fixed.
// Manual: settings/node; default: the host; or else
// `a`; unit: bytes
#[arg(
    long,
)]
call(
    \"a\",
);
next();";
    let source = Source { path: "a.rs", lines: text.lines().collect() };
    let [marker] = &find(&source)[..] else { panic!("expected one marker") };
    assert_eq!(marker.table, "settings/node");
    assert_eq!(marker.text, "Set the name. It is fixed.");
    assert_eq!(marker.cells["default"], "the host; or else `a`");
    assert_eq!(marker.cells["unit"], "bytes");
    assert_eq!(marker.attributes, "#[arg( long, )]");
    assert_eq!(marker.code, "call( \"a\", );");
}
