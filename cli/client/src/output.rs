//! Output formatting: `kubectl`-style tables, JSON, YAML and object names.
//!
//! Results go to stdout and diagnostics to stderr. No information is conveyed by color alone.

pub mod console;
pub mod escape;
pub mod progress;
mod yaml;

use std::{
    borrow::Cow,
    io::{self, Write},
};

use quorate_objects::{kinds::Kind, object::Object};
use quorate_proto::{
    error::{ApiError, Reason},
    kv::txn::Document,
    rpc::{TableColumn, TableRow},
};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;

pub use self::{
    console::{Console, Escaping, OutputStream},
    yaml::yaml_text,
};
use crate::error::{CliError, VERSION_SKEW_HINT};

/// Spaces between columns.
const PADDING: usize = 3;

/// Minimum column width including padding, as in `kubectl`.
const MIN_COLUMN_WIDTH: usize = 6;

impl CliError {
    /// Prints the message, which has several lines.
    pub fn print(&self, err: &mut dyn Write) -> io::Result<()> {
        lines(&self.to_string(), err)
    }
}

/// An incremental table writer. Columns never shrink, so that the rows of a watch stay aligned.
#[derive(Debug, Default)]
pub struct TableWriter {
    widths: Vec<usize>,
}

impl TableWriter {
    /// Prints rows, using at least the column widths of all earlier rows.
    pub fn print<Text: AsRef<str>>(&mut self, rows: &[Vec<Text>], out: &mut dyn Write) -> io::Result<()> {
        let rows: Vec<Vec<Cow<'_, str>>> =
            rows.iter().map(|row| row.iter().map(|cell| escape::cell(cell.as_ref())).collect()).collect();
        for row in &rows {
            for (index, cell) in row.iter().enumerate() {
                let width = (cell.chars().count() + PADDING).max(MIN_COLUMN_WIDTH);
                match self.widths.get_mut(index) {
                    Some(widest) => *widest = width.max(*widest),
                    None => self.widths.push(width),
                }
            }
        }
        for row in &rows {
            let mut line = String::new();
            for (index, cell) in row.iter().enumerate() {
                line.push_str(cell);
                if index + 1 < row.len() {
                    let width = self.widths.get(index).copied().unwrap_or_default();
                    line.extend(std::iter::repeat_n(' ', width.saturating_sub(cell.chars().count())));
                }
            }
            writeln!(out, "{line}")?;
        }
        out.flush()
    }
}

/// Prints a table that has one row of headings.
pub fn table(headings: &[&str], rows: impl IntoIterator<Item = Vec<String>>, out: &mut dyn Write) -> io::Result<()> {
    let mut lines: Vec<Vec<String>> = vec![headings.iter().map(|heading| (*heading).to_owned()).collect()];
    lines.extend(rows);
    TableWriter::default().print(&lines, out)
}

/// Prints a text of several lines. The caller has passed any foreign line through [`escape::line`].
pub fn lines(text: &str, out: &mut dyn Write) -> io::Result<()> {
    text.split_terminator('\n').try_for_each(|line| writeln!(out, "{line}"))
}

/// Display options for the table of one kind.
#[derive(Debug, Clone, Copy)]
pub struct TableStyle {
    /// Whether to prepend a `NAMESPACE` column.
    pub namespaces: bool,
    /// Whether to include the `-o wide` columns.
    pub wide: bool,
    /// Set when several kinds are shown, to print `deployment.apps/web` instead of `web`.
    pub kind: Option<&'static Kind>,
}

impl TableStyle {
    /// Returns the header row.
    pub fn headings(self, columns: &[TableColumn]) -> Vec<String> {
        let shown = columns.iter().filter(|column| self.wide || !column.wide).map(|column| column.name.clone());
        self.namespaces.then(|| "NAMESPACE".to_owned()).into_iter().chain(shown).collect()
    }

    /// Returns the cells of a row.
    pub fn cells(self, columns: &[TableColumn], row: &TableRow) -> Vec<String> {
        let shown = columns.iter().zip(&row.cells).filter(|(column, _)| self.wide || !column.wide);
        let cells = shown.map(|(column, cell)| match self.kind {
            Some(kind) if column.name == "NAME" => format!("{}/{cell}", kind.qualified()),
            _ => cell.clone(),
        });
        self.namespaces.then(|| row.namespace.clone()).into_iter().chain(cells).collect()
    }
}

/// Formats a kind and name as `deployment.apps/web`.
pub fn qualified_name(kind: &Kind, name: &str) -> String {
    format!("{}/{name}", kind.qualified())
}

/// Formats an object's own kind and name as `deployment.apps/web`.
pub fn object_name(object: &Object) -> String {
    match Kind::from_type_meta(object.api_version(), object.kind()) {
        Some(kind) => qualified_name(kind, object.name()),
        None => {
            let group = object.api_version().split_once('/').map(|(group, _)| format!(".{group}"));
            format!("{}{}/{}", object.kind().to_lowercase(), group.unwrap_or_default(), object.name())
        }
    }
}

/// Formats an object's namespace and name as `shop/web`.
pub fn namespaced_name(object: &Object) -> String {
    format!("{}/{}", object.namespace().unwrap_or_default(), object.name())
}

/// Abbreviates the ID of a backup to the length with which restic shows it.
pub fn short_backup_id(id: &str) -> &str {
    const LENGTH: usize = 8;
    id.get(..LENGTH).unwrap_or(id)
}

/// Decodes an object from a response.
pub fn decode_object(document: &Document) -> Result<Object, ApiError> {
    Object::from_document(document).map_err(|error| decode_error(format!("a node sent an invalid object: {error}")))
}

/// Decodes the JSON document of a response.
pub fn decode_json<T: DeserializeOwned>(document: &Document) -> Result<T, ApiError> {
    serde_json::from_slice(&document.0).map_err(|error| decode_error(error.to_string()))
}

/// Builds the error for a response that cannot be decoded.
pub fn decode_error(because: String) -> ApiError {
    ApiError::new(Reason::Internal, "failed to decode the response", because).hint(VERSION_SKEW_HINT)
}

/// Prints JSON with four-space indentation, as `kubectl` does.
pub fn json(value: &impl Serialize, out: &mut dyn Write) -> Result<(), CliError> {
    // The conversion gives the fields of a struct the same order as the keys of any other object.
    let value = serde_json::to_value(value).map_err(io::Error::from)?;
    let mut serializer =
        serde_json::Serializer::with_formatter(&mut *out, serde_json::ser::PrettyFormatter::with_indent(b"    "));
    value.serialize(&mut serializer).map_err(io::Error::from)?;
    writeln!(out)?;
    Ok(())
}

/// Prints YAML.
pub fn yaml(value: &Value, out: &mut dyn Write) -> Result<(), CliError> {
    Ok(out.write_all(yaml_text(value)?.as_bytes())?)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn columns_are_padded_and_never_shrink() {
        let mut out = Vec::new();
        let mut table = TableWriter::default();
        table.print(&[vec!["NAME", "A", "AGE"], vec!["web-1", "", "5s"]], &mut out).unwrap();
        table.print(&[vec!["a-longer-name", "x", "6s"]], &mut out).unwrap();
        table.print(&[vec!["web-2", "é", "7s"]], &mut out).unwrap();
        insta::assert_snapshot!(String::from_utf8(out).unwrap(), @r"
        NAME    A     AGE
        web-1         5s
        a-longer-name   x     6s
        web-2           é     7s
        ");
    }

    #[test]
    fn control_characters_in_cells_are_escaped() {
        let mut out = Vec::new();
        TableWriter::default().print(&[vec!["web-1", "\u{1b}[2Jgone\nweb-2\tü"]], &mut out).unwrap();
        assert_eq!(String::from_utf8(out).unwrap(), "web-1   \\u001b[2Jgone\\nweb-2\\tü\n");
    }

    #[test]
    fn json_and_yaml_keep_their_value_on_the_console() {
        let controls = ('\0'..='\u{a0}').chain('\u{2000}'..='\u{206f}').chain(['\u{61c}']);
        for control in controls {
            let long = "word ".repeat(40);
            let texts = [
                format!("a{control}b"),
                format!("\\0{control}'\0{control}"),
                format!("one\n\t{control}two\n"),
                format!("{long}{control}{long}."),
            ];
            let value = json!({"list": texts, texts[0].clone(): 1, "z": {texts[1].clone(): 2}});
            let (mut as_json, mut as_yaml) = (Vec::new(), Vec::new());
            json(&value, &mut Escaping::new(&mut as_json)).unwrap();
            yaml(&value, &mut Escaping::new(&mut as_yaml)).unwrap();
            assert_eq!(serde_json::from_slice::<Value>(&as_json).unwrap(), value, "{control:?}");
            let as_yaml = String::from_utf8(as_yaml).unwrap();
            assert_eq!(serde_saphyr::from_str::<Value>(&as_yaml).unwrap(), value, "{as_yaml}");
        }
    }

    #[test]
    fn json_and_yaml_match_kubectl_output() {
        let value = json!({"kind": "Pod", "metadata": {"labels": {"a": "1", "on": "true"}, "name": "web"}, "spec": {"args": ["-c", "echo hi\nls"], "list": [], "n": 3}});
        let mut out = Vec::new();
        json(&value, &mut out).unwrap();
        yaml(&value, &mut out).unwrap();
        insta::assert_snapshot!(String::from_utf8(out).unwrap());
    }
}
