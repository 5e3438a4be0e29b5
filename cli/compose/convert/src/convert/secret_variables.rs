//! The places where a variable from an encrypted file may be used.
//!
//! Invariant: its value reaches only Secrets, because every viewer of the project reads the other objects.

use super::context::Context;
use crate::{
    diagnostic::Result,
    node::{Node, Value},
};

/// Fails if the value of a secret variable would be visible.
pub(super) fn check(context: &Context<'_>) -> Result<()> {
    if context.secret_variables.is_empty() { Ok(()) } else { check_node(context, context.root, &mut Vec::new()) }
}

/// `path` has the keys that lead to `node`. The walk marks no key as read.
fn check_node<'a>(context: &Context<'_>, node: &'a Node, path: &mut Vec<&'a str>) -> Result<()> {
    match &node.value {
        Value::Null => Ok(()),
        Value::List(items) => items.iter().try_for_each(|item| check_node(context, item, path)),
        Value::Map(entries) => entries.iter().try_for_each(|(key, entry)| {
            path.push(key);
            check_node(context, entry, path)?;
            path.pop();
            Ok(())
        }),
        Value::Scalar(text) => {
            let named = matches!(path[..], ["configs", _, "environment"]).then_some(text);
            let mut used = node.variables.iter().chain(named).filter(|name| context.secret_variables.contains(*name));
            let Some(name) = used.find(|name| !is_concealed(path, text, context.variables.get(*name))) else {
                return Ok(());
            };
            let error = node.problem(format!("would show the encrypted variable `{name}` to every viewer"));
            Err(error.hint(format!(
                "set it in `environment`, and write `$${name}` in a shell command; or move it to the plain `.env`"
            )))
        }
    }
}

fn is_concealed(path: &[&str], text: &str, value: Option<&String>) -> bool {
    match path {
        ["services", _, "environment", ..] | ["secrets", ..] => true,
        // A command is split into words, and only a value that survives that whole becomes a reference.
        // The variable of an included project has no value here, and so cannot become one.
        ["services", _, "command" | "entrypoint"] => value.is_some_and(|value| {
            text.contains(value) && !value.contains(|letter: char| letter.is_whitespace() || "'\"\\".contains(letter))
        }),
        // These hold anchors, whose aliases are checked where they are.
        [extension, ..] => extension.starts_with("x-") && *extension != "x-quorate",
        [] => false,
    }
}
