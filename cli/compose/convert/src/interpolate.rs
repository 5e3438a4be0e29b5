//! Variable interpolation: `$NAME`, `${NAME}`, the operators `-`, `?` and `+` with and without a
//! colon, and the escape `$$`.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    diagnostic::{Diagnostic, Location, Result},
    node::{Budget, Node, Value},
};

/// Maximum nesting depth of `${…}`.
const MAX_DEPTH: usize = 16;

/// Approximate size in memory of a warning without the name of its variable, in bytes.
const WARNING_SIZE: usize = 256;

const ESCAPE_HINT: &str = "write `$$` for a literal `$`";

pub(crate) type Variables = BTreeMap<String, String>;

/// Substitutes variables, and collects a warning for each unset one.
pub(crate) struct Interpolator<'a> {
    /// The sets of variables. The first that defines a name wins.
    pub(crate) scopes: &'a [&'a Variables],
    pub(crate) budget: &'a mut Budget,
    pub(crate) warnings: &'a mut Vec<Diagnostic>,
}

impl Interpolator<'_> {
    /// Interpolates every value in a tree. Keys stay as they are.
    pub(crate) fn tree(&mut self, node: &mut Node) -> Result<()> {
        match &mut node.value {
            Value::Null => Ok(()),
            Value::Scalar(text) => {
                node.variables = self.set_variables(text).map_err(|error| error.at(&node.location))?;
                self.text(text, &node.location).map(|result| *text = result)
            }
            Value::List(items) => items.iter_mut().try_for_each(|item| self.tree(item)),
            Value::Map(entries) => entries.values_mut().try_for_each(|entry| self.tree(entry)),
        }
    }

    /// Returns the variables in a text that have a value.
    fn set_variables(&mut self, text: &str) -> Result<Variables> {
        let names: BTreeSet<&str> = referenced_names(text).collect();
        let mut variables = Variables::new();
        for name in names {
            let Some(value) = self.lookup(name).filter(|value| !value.is_empty()) else { continue };
            self.budget.charge(value.len())?;
            variables.insert(name.to_owned(), value);
        }
        Ok(variables)
    }

    pub(crate) fn text(&mut self, text: &str, location: &Location) -> Result<String> {
        self.expand(text, location, 0).map_err(|error| error.at(location))
    }

    fn expand(&mut self, text: &str, location: &Location, depth: usize) -> Result<String> {
        if depth > MAX_DEPTH {
            return Err(Diagnostic::new(format!("variables are nested more than {MAX_DEPTH} levels deep")));
        }
        let (mut result, mut rest) = (String::new(), text);
        while let Some((before, after)) = rest.split_once('$') {
            result.push_str(before);
            let (value, remainder) = match (after.strip_prefix('{'), split_name(after)) {
                (Some(body), _) => {
                    let end = closing_brace(body).ok_or_else(invalid)?;
                    (self.substitute(&body[..end], location, depth)?, &body[end + 1..])
                }
                (None, ("", _)) => ("$".to_owned(), after.strip_prefix('$').unwrap_or(after)),
                (None, (name, remainder)) => (self.plain(name, false, location)?, remainder),
            };
            self.budget.charge(value.len())?;
            result.push_str(&value);
            rest = remainder;
        }
        Ok(result + rest)
    }

    /// Evaluates the text between `${` and `}`.
    fn substitute(&mut self, body: &str, location: &Location, depth: usize) -> Result<String> {
        let (name, operation) = split_name(body);
        if name.is_empty() {
            return Err(invalid());
        }
        if operation.is_empty() {
            return self.plain(name, true, location);
        }
        let value = self.lookup(name).filter(|value| !operation.starts_with(':') || !value.is_empty());
        match (operation.strip_prefix(':').unwrap_or(operation).split_at_checked(1), value) {
            (Some(("-" | "?", _)), Some(value)) => Ok(value),
            (Some(("-", operand)), None) | (Some(("+", operand)), Some(_)) => self.expand(operand, location, depth + 1),
            (Some(("+", _)), None) => Ok(String::new()),
            (Some(("?", operand)), None) => {
                let separator = if operand.is_empty() { "" } else { ": " };
                Err(Diagnostic::new(format!("the required variable `{name}` has no value{separator}{operand}"))
                    .hint("set it in the environment or in .env"))
            }
            _ => Err(invalid()),
        }
    }

    fn lookup(&self, name: &str) -> Option<String> {
        self.scopes.iter().find_map(|scope| scope.get(name)).cloned()
    }

    fn plain(&mut self, name: &str, has_braces: bool, location: &Location) -> Result<String> {
        if let Some(value) = self.lookup(name) {
            return Ok(value);
        }
        // Two bytes of input suffice for a warning.
        self.budget.charge(WARNING_SIZE + name.len())?;
        // Other text after a `$` is more likely part of a password than a name.
        let warning = match has_braces || !name.contains(char::is_lowercase) {
            true => Diagnostic::new(format!("the variable `{name}` is not set, so it is empty")),
            false => Diagnostic::new("a `$` starts a variable that is not set, so it is empty").hint(ESCAPE_HINT),
        };
        self.warnings.push(warning.at(location));
        Ok(String::new())
    }
}

fn invalid() -> Diagnostic {
    Diagnostic::new("`${` must start a variable such as `${NAME}` or `${NAME:-default}`").hint(ESCAPE_HINT)
}

/// Iterates over the variables that a text substitutes.
pub(crate) fn referenced_names(text: &str) -> impl Iterator<Item = &str> {
    let unescaped = text.split("$$").flat_map(|part| part.split('$').skip(1));
    unescaped.map(|rest| split_name(rest.trim_start_matches('{')).0)
}

/// Splits off the variable name at the start of `text`, which is empty if there is none.
fn split_name(text: &str) -> (&str, &str) {
    if text.starts_with(|first: char| first.is_ascii_digit()) {
        return ("", text);
    }
    text.split_at(text.find(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_').unwrap_or(text.len()))
}

/// Returns the position of the `}` that ends an expression. A default can contain balanced braces.
fn closing_brace(body: &str) -> Option<usize> {
    let mut depth = 1;
    let balanced = body.bytes().position(|byte| {
        depth += i32::from(byte == b'{') - i32::from(byte == b'}');
        depth == 0
    });
    balanced.or_else(|| body.rfind('}'))
}
