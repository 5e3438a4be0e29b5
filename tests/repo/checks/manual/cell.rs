//! Fills one cell of a row, from the marker or else from the code below it.

use super::{code_of, constant::Constants, format, leading_identifier, marker::Marker, strip_visibility};

/// Returns the cell of a marker's row in `column`. It is empty if neither the marker nor the code has a value for it.
pub(crate) fn fill(column: &str, marker: &Marker<'_>, constants: &Constants<'_>) -> Result<String, String> {
    let evaluate = |expression: &str, unit: &str| format::value(&constants.evaluate(expression, marker.source)?, unit);
    let is_name = ["name", "kebab-name", "camelName"].contains(&column);
    if is_name && let Some(names) = marker.cells.get("name") {
        return verified_names(names, marker);
    }
    if let Some(written) = marker.cells.get(column) {
        return interpolate(written, evaluate);
    }
    match column {
        "name" => names(&marker.code),
        "kebab-name" => Ok(names(&marker.code)?.replace('_', "-")),
        "camelName" => Ok(camel_case(&names(&marker.code)?)),
        "text" if marker.text.is_empty() => Err("the row has no text; write it above the marker".to_owned()),
        "text" => interpolate(&split_help(&marker.text).0, evaluate),
        "value" => evaluate(defined_name(&marker.code), marker.cells.get("unit").map_or("", String::as_str)),
        "default" if marker.attributes.contains("#[arg(") => flag_default(marker, evaluate),
        "default" => evaluate(defined_name(&marker.code), "code"),
        "permission" => permission(&marker.code),
        _ => Ok(String::new()),
    }
}

/// Replaces each `{EXPRESSION}` and `{EXPRESSION:UNIT}`. Other braces, such as those of JSON, stay.
fn interpolate(text: &str, evaluate: impl Fn(&str, &str) -> Result<String, String>) -> Result<String, String> {
    let mut pieces = text.split('{');
    let mut result = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let Some((placeholder, after)) = piece.split_once('}').filter(|_| piece.starts_with(char::is_alphanumeric))
        else {
            result += &format!("{{{piece}");
            continue;
        };
        let with_unit = placeholder.rsplit_once(':').filter(|(expression, _)| !expression.ends_with(':'));
        let (expression, unit) = with_unit.unwrap_or((placeholder, ""));
        result += &evaluate(expression, unit)?;
        result += after;
    }
    Ok(result)
}

/// Returns the name of the constant, field or variant that `code` defines.
fn defined_name(code: &str) -> &str {
    leading_identifier(strip_visibility(code).trim_start_matches("const "))
}

fn string_literals(code: &str) -> impl Iterator<Item = &str> {
    code.split('"').skip(1).step_by(2).filter(|literal| !literal.is_empty())
}

/// Returns the name of a field or a variant. For other code, returns the first string literal, together with the others
/// of its array.
fn names(code: &str) -> Result<String, String> {
    let name = defined_name(code);
    let after_name = strip_visibility(code).strip_prefix(name).unwrap_or_default();
    if !code.contains('"') && (after_name.starts_with(": ") || after_name == ",") {
        return Ok(format!("`{name}`"));
    }
    let start = code.find('"').ok_or("the code below the marker has no name; add the cell `name`")?;
    let (before, literals) = code.split_at(start);
    let names: Vec<&str> = match literals.split_once(']') {
        Some((array, _)) if before.ends_with('[') => string_literals(array).collect(),
        _ => string_literals(literals).take(1).collect(),
    };
    Ok(format!("`{}`", names.join("`, `")))
}

/// Returns the names that a marker spells out, if its source has them too. Names that the code builds are exempt.
fn verified_names(names: &str, marker: &Marker<'_>) -> Result<String, String> {
    let code = code_of(&marker.source.lines);
    let is_built = marker.code.contains("format!(") || marker.code.contains(".replace(");
    match names.split('`').skip(1).step_by(2).find(|name| !is_built && !code.contains(&format!("\"{name}\""))) {
        Some(name) => Err(format!("the source has no string \"{name}\"; correct the cell `name`")),
        None => Ok(names.to_owned()),
    }
}

fn camel_case(snake_case: &str) -> String {
    let mut words = snake_case.split('_');
    let mut converted = words.next().unwrap_or_default().to_owned();
    for word in words {
        let mut letters = word.chars();
        converted.extend(letters.next().map(|first| first.to_ascii_uppercase()));
        converted.extend(letters);
    }
    converted
}

/// Separates the `[default: ...]` of a flag's help from the rest of the text.
fn split_help(text: &str) -> (String, Option<&str>) {
    let parts = text.split_once(" [default: ").and_then(|(before, rest)| Some((before, rest.split_once(']')?)));
    match parts {
        Some((before, (default, after))) => (format!("{before}{after}"), Some(default)),
        None => (text.to_owned(), None),
    }
}

fn flag_default(
    marker: &Marker<'_>,
    evaluate: impl Fn(&str, &str) -> Result<String, String>,
) -> Result<String, String> {
    let attributes = marker.attributes.replace("default_value_t", "default_value");
    if let Some((_, rest)) = attributes.split_once("default_value = ") {
        let end = rest.find(", ").or_else(|| rest.find(")]")).unwrap_or(rest.len());
        return evaluate(&rest[..end], "code");
    }
    let implicit = if marker.code.ends_with(": bool,") { "`false`" } else { "None" };
    Ok(split_help(&marker.text).1.unwrap_or(implicit).to_owned())
}

/// Reads a permission, whose verb is the first string literal and whose resource is the last.
fn permission(code: &str) -> Result<String, String> {
    match Vec::from_iter(string_literals(code))[..] {
        [verb, .., resource] => Ok(format!("`{verb}` on `{resource}`")),
        _ => Err("the code below the marker names no verb and resource; add the cell `permission`".to_owned()),
    }
}

#[test]
fn names_are_those_of_fields_variants_and_literals() {
    for (code, expected) in [
        ("pub data_dir: PathBuf,", "`data_dir`"),
        ("ClockSkew,", "`ClockSkew`"),
        (r#"pub const KEY: &str = "a/b";"#, "`a/b`"),
        (r#"Finding::error("Lost", "a cause")"#, "`Lost`"),
        (r#"serve(["udp", "tcp"], "other");"#, "`udp`, `tcp`"),
    ] {
        assert_eq!(names(code).unwrap(), expected);
    }
    assert!(names("start(task);").is_err());
}

#[test]
fn placeholders_are_replaced_and_json_is_kept() {
    let text =
        interpolate(r#"{A:bytes}, {b::C} and `{"a": 1}`"#, |expression, unit| Ok(format!("<{expression}|{unit}>")));
    assert_eq!(text.unwrap(), r#"<A|bytes>, <b::C|> and `{"a": 1}`"#);
}
