//! The values of Docker's `--format`: `table`, `json`, and the Go templates that only print fields.

use std::io::{self, Write};

use quorate_client::{
    error::CliError,
    output::{self, TableWriter, escape},
};
use serde_json::Value;

const FAILED: &str = "invalid --format";

/// A field of a row: its name in templates and in JSON, and its heading in tables.
pub(crate) type Field = (&'static str, &'static str);

/// A parsed template.
#[derive(Debug)]
pub(crate) struct Template {
    /// Only a table has more than one column.
    columns: Vec<Vec<Part>>,
    is_table: bool,
}

#[derive(Debug)]
enum Part {
    Text(String),
    /// Prints a field, or the whole row if no field is given.
    Action(Function, Option<Field>),
}

#[derive(Debug, Clone, Copy)]
enum Function {
    Print,
    Json,
    Upper,
    Lower,
}

/// Returns whether a format asks for the command's own table.
pub(crate) fn is_default(format: &str) -> bool {
    matches!(format, "" | "table" | "pretty")
}

impl Template {
    /// Parses any format but the default one.
    pub(crate) fn parse(format: &str, fields: &[Field]) -> Result<Self, CliError> {
        // As in Docker, the two escapes need no help from the shell.
        let text = if format == "json" { "{{json .}}" } else { format }.replace(r"\t", "\t").replace(r"\n", "\n");
        if !text.contains("{{") {
            let because = format!("`{format}` is neither `table`, `json` nor a template");
            return Err(CliError::usage(FAILED, because, field_hint(fields)));
        }
        let table = text.strip_prefix("table");
        let columns = table.map_or_else(|| vec![text.as_str()], |table| table.trim().split('\t').collect());
        let columns = columns.into_iter().map(|column| parse_parts(column, fields)).collect::<Result<_, _>>()?;
        Ok(Self { columns, is_table: table.is_some() })
    }

    /// Prints JSON objects that have the fields.
    pub(crate) fn print(&self, rows: &[Value], out: &mut dyn Write) -> io::Result<()> {
        let mut lines = Vec::new();
        if self.is_table {
            lines.push(self.render(|_, field| field.map_or("", |(_, heading)| heading).to_owned()));
        }
        for row in rows {
            lines.push(self.render(|function, field| function.apply(field.map_or(row, |(name, _)| &row[name]))));
        }
        if self.is_table {
            return TableWriter::default().print(&lines, out);
        }
        lines.iter().flatten().try_for_each(|line| output::lines(&format!("{line}\n"), out))
    }

    fn render(&self, evaluate: impl Fn(Function, Option<Field>) -> String) -> Vec<String> {
        let text = |part: &Part| match part {
            Part::Text(text) => text.clone(),
            // A value must not add a line or a column.
            Part::Action(function, field) => escape::cell(&evaluate(*function, *field)).into_owned(),
        };
        self.columns.iter().map(|parts| parts.iter().map(text).collect()).collect()
    }
}

impl Function {
    fn apply(self, value: &Value) -> String {
        match (self, value.as_str()) {
            (Self::Json, _) | (_, None) => value.to_string(),
            (Self::Print, Some(text)) => text.to_owned(),
            (Self::Upper, Some(text)) => text.to_uppercase(),
            (Self::Lower, Some(text)) => text.to_lowercase(),
        }
    }
}

fn parse_parts(mut text: &str, fields: &[Field]) -> Result<Vec<Part>, CliError> {
    let mut parts = Vec::new();
    while let Some((before, rest)) = text.split_once("{{") {
        let Some((action, after)) = rest.split_once("}}") else {
            return Err(CliError::usage(FAILED, "an action is not closed", "end it with `}}`"));
        };
        parts.push(Part::Text(before.to_owned()));
        parts.push(parse_action(action, fields)?);
        text = after;
    }
    parts.push(Part::Text(text.to_owned()));
    Ok(parts)
}

fn parse_action(action: &str, fields: &[Field]) -> Result<Part, CliError> {
    let words: Vec<&str> = action.split_whitespace().collect();
    let (function, argument) = match words[..] {
        [argument] if argument.starts_with('.') => (Function::Print, argument),
        ["json", argument] | [argument, "|", "json"] => (Function::Json, argument),
        ["upper", argument] | [argument, "|", "upper"] => (Function::Upper, argument),
        ["lower", argument] | [argument, "|", "lower"] => (Function::Lower, argument),
        _ => {
            let because = format!("the action `{action}` is not a field, alone or after `json`, `upper` or `lower`");
            return Err(CliError::usage(FAILED, because, "for anything else, pipe `--format json` into `jq`"));
        }
    };
    let field = fields.iter().copied().find(|(name, _)| argument.strip_prefix('.') == Some(*name));
    if field.is_none() && argument != "." {
        return Err(CliError::usage(FAILED, format!("there is no field `{argument}`"), field_hint(fields)));
    }
    Ok(Part::Action(function, field))
}

fn field_hint(fields: &[Field]) -> String {
    let actions: Vec<String> = fields.iter().map(|(name, _)| format!("{{{{.{name}}}}}")).collect();
    format!("a template can use {}", actions.join(", "))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn print(format: &str) -> Result<String, String> {
        let fields = [("Name", "NAME"), ("ExitCode", "EXIT CODE")];
        let template = Template::parse(format, &fields).map_err(|error| error.cause())?;
        let mut out = Vec::new();
        template.print(&[json!({"ExitCode": 3, "Name": "a\nb"})], &mut out).unwrap();
        Ok(String::from_utf8(out).unwrap())
    }

    #[test]
    fn templates_print_fields_and_keep_each_value_on_its_line() {
        for (format, expected) in [
            (r"{{.Name}}\t{{ .ExitCode }}\n!", "a\\nb\t3\n!\n"),
            (r"table {{upper .Name}}\t{{.ExitCode}}", "NAME   EXIT CODE\nA\\nB   3\n"),
            ("{{.Name | json}}", "\"a\\nb\"\n"),
            ("json", "{\"ExitCode\":3,\"Name\":\"a\\nb\"}\n"),
        ] {
            assert_eq!(print(format).as_deref(), Ok(expected));
        }
        assert_eq!(print("{{.Nmae}}").unwrap_err(), "there is no field `.Nmae`");
        assert_eq!(print("{{.Name").unwrap_err(), "an action is not closed");
        assert!(print("{{range .Name}}").unwrap_err().starts_with("the action `range .Name`"));
        assert!(print("yaml").unwrap_err().starts_with("`yaml` is neither"));
    }

    #[test]
    fn any_sequence_of_tokens_prints_lines_or_is_refused() {
        let tokens = ["{{", "}}", ".", "Name", "json ", "table ", r"\t", "é"];
        for number in 0..tokens.len().pow(5) {
            let format: String = (0..5).map(|digit| tokens[number / tokens.len().pow(digit) % tokens.len()]).collect();
            match print(&format) {
                Ok(text) => assert!(text.ends_with('\n'), "{format}"),
                Err(cause) => assert!(!cause.is_empty(), "{format}"),
            }
        }
    }
}
