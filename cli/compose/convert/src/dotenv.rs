//! Parser for `.env` and `env_file` in Compose's format, which has quotes, comments and
//! interpolation, unlike that of `kubectl`.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    diagnostic::{Diagnostic, Location, Result},
    files,
    interpolate::{Interpolator, Variables},
    node::Budget,
};

/// An env file and the way to read it.
pub(crate) struct EnvFile<'a> {
    pub(crate) name: &'a str,
    pub(crate) text: &'a str,
    /// Whether values are taken literally, as with `format: raw`.
    pub(crate) is_raw: bool,
}

impl EnvFile<'_> {
    /// Adds the file's variables to `defined`. Values can refer to `outer` and to `defined`.
    pub(crate) fn read(
        &self,
        defined: &mut Variables,
        outer: &Variables,
        budget: &mut Budget,
        warnings: &mut Vec<Diagnostic>,
    ) -> Result<()> {
        let mut location = Location { file: self.name.into(), line: 1 };
        let mut rest = self.text;
        while !rest.is_empty() {
            let (entry, remainder) = self.entry(rest).map_err(|error| error.at(&location))?;
            match entry {
                Some((name, Some(template))) => {
                    let value =
                        Interpolator { scopes: &[outer, defined], budget, warnings }.text(&template, &location)?;
                    defined.insert(name.to_owned(), value);
                }
                Some((name, None)) => defined.extend(outer.get(name).map(|value| (name.to_owned(), value.clone()))),
                None => {}
            }
            location.line += rest[..rest.len() - remainder.len()].matches('\n').count();
            rest = remainder;
        }
        Ok(())
    }

    /// Parses the entry at the start of `text`, and returns it with the text after it.
    fn entry<'t>(&self, text: &'t str) -> Result<(Option<Entry<'t>>, &'t str)> {
        let (line, next_line) = split_line(text);
        let start = line.trim_start();
        if start.is_empty() || start.starts_with('#') {
            return Ok((None, next_line));
        }
        let start = start.strip_prefix("export").filter(|rest| rest.starts_with([' ', '\t'])).unwrap_or(start);
        let (name, value) = start.split_once(['=', ':']).map_or((start, None), |(name, value)| (name, Some(value)));
        let name = name.trim();
        if name.is_empty() || !name.chars().all(|letter| letter.is_ascii_alphanumeric() || "_.-".contains(letter)) {
            return Err(Diagnostic::new("the line must have the form NAME=VALUE"));
        }
        let Some(value) = value else { return Ok((Some((name, None)), next_line)) };
        let (template, rest) = match value.trim_start().chars().next() {
            _ if self.is_raw => (value.replace('$', "$$"), next_line),
            Some(quote @ ('"' | '\'')) => {
                let (template, rest) = unquote(&text[line.len() - value.trim_start().len() + 1..], quote)?;
                let (trailer, rest) = split_line(rest);
                if !trailer.trim().is_empty() && !trailer.trim().starts_with('#') {
                    return Err(Diagnostic::new(format!("the value of `{name}` continues after its closing quote")));
                }
                (template, rest)
            }
            _ => {
                let comment = [" #", "\t#"].iter().filter_map(|start| value.find(start)).min();
                (value[..comment.unwrap_or(value.len())].trim().to_owned(), next_line)
            }
        };
        files::check_decoded(&template)?;
        Ok((Some((name, Some(template))), rest))
    }
}

/// An entry of an env file, with its text.
struct Definition<'a> {
    name: &'a str,
    template: String,
    text: &'a str,
}

impl Definition<'_> {
    /// Returns whether its value is made from one of these variables.
    fn uses(&self, names: &BTreeSet<String>) -> bool {
        let is_separator = |letter: char| !letter.is_ascii_alphanumeric() && letter != '_';
        let template = self.template.replace("$$", "");
        let mut references = template.split('$').skip(1).map(|rest| rest.trim_start_matches('{'));
        references.any(|rest| rest.split(is_separator).next().is_some_and(|name| names.contains(name)))
    }
}

/// Returns the entries of a text, or `None` if it is no valid env file.
fn definitions(text: &str) -> Option<Vec<Definition<'_>>> {
    let file = EnvFile { name: "", text, is_raw: false };
    let (mut all, mut rest) = (Vec::new(), text);
    while !rest.is_empty() {
        let (entry, remainder) = file.entry(rest).ok()?;
        let text = rest[..rest.len() - remainder.len()].trim_end_matches('\n');
        all.extend(entry.map(|(name, template)| Definition { name, template: template.unwrap_or_default(), text }));
        rest = remainder;
    }
    Some(all)
}

/// Returns the variables that a text defines, if it is an env file.
#[must_use]
pub fn env_names(text: &str) -> BTreeSet<String> {
    definitions(text).into_iter().flatten().map(|definition| definition.name.to_owned()).collect()
}

/// Returns the variables of an env file up to its first error, which its conversion reports.
#[must_use]
pub fn env_values(text: &str, outer: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    let mut values = Variables::new();
    drop(EnvFile { name: "", text, is_raw: false }.read(&mut values, outer, &mut Budget::new(), &mut Vec::new()));
    values
}

/// Adds the variables that an env file makes from `names` to those.
pub(crate) fn add_derived(text: &str, names: &mut BTreeSet<String>) {
    for definition in definitions(text).into_iter().flatten() {
        if definition.uses(names) {
            names.insert(definition.name.to_owned());
        }
    }
}

/// Joins a plain env file and one that was encrypted, whose variables take precedence. Each may use the other's.
///
/// # Errors
/// Fails if an encrypted variable uses a plain one that is made from an encrypted one.
pub fn merge_env_files(plain: &str, secret: &str) -> Result<String> {
    // The conversion reports an invalid file, unless it reads that as raw.
    let Some((plain_entries, secret_entries)) = definitions(plain).zip(definitions(secret)) else {
        return Ok(format!("{plain}\n{secret}"));
    };
    let secret_names = env_names(secret);
    let (mut awaited, mut deferred) = (secret_names.clone(), BTreeSet::new());
    let (mut before, mut after) = (Vec::new(), Vec::new());
    for definition in &plain_entries {
        let is_deferred = definition.uses(&awaited) || deferred.contains(definition.name);
        if is_deferred && !secret_names.contains(definition.name) {
            awaited.insert(definition.name.to_owned());
            deferred.insert(definition.name.to_owned());
            after.push(definition.text);
        } else {
            before.push(definition.text);
        }
    }
    if let Some(Definition { name, .. }) = secret_entries.iter().find(|definition| definition.uses(&deferred)) {
        let message = format!("`{name}` uses a plain variable that is made from an encrypted one; encrypt that too");
        return Err(Diagnostic::new(message));
    }
    Ok([before, vec![secret], after].concat().join("\n"))
}

/// A name and the template of its value. A name alone takes its value from the environment.
type Entry<'a> = (&'a str, Option<String>);

fn split_line(text: &str) -> (&str, &str) {
    text.split_once('\n').unwrap_or((text, ""))
}

/// Reads a quoted value as a template for interpolation, and returns the text after its closing quote.
fn unquote(text: &str, quote: char) -> Result<(String, &str)> {
    let (mut template, mut letters) = (String::new(), text.chars());
    while let Some(letter) = letters.next() {
        match (quote, letter, letters.clone().next()) {
            _ if letter == quote => return Ok((template, letters.as_str())),
            ('\'', '$', _) => template.push_str("$$"),
            ('\'', '\\', Some(next @ ('\'' | '\\')))
            | ('"', '\\', Some(next @ ('n' | 'r' | 't' | '"' | '\\' | '$'))) => {
                letters.next();
                template.push_str(match (quote, next) {
                    ('\'', '\\') => "\\\\",
                    (_, 'n') => "\n",
                    (_, 'r') => "\r",
                    (_, 't') => "\t",
                    (_, '$') => "$$",
                    (_, '"') => "\"",
                    (_, '\'') => "'",
                    _ => "\\",
                });
            }
            _ => template.push(letter),
        }
    }
    Err(Diagnostic::new("the quoted value is not closed"))
}
