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
        Value::Scalar(_) => {
            let mut used = node.variables.keys().filter(|name| context.secret_variables.contains(*name));
            let Some(name) = used.next().filter(|_| !is_concealed(context, path)) else { return Ok(()) };
            let error = node.problem(format!("would show the encrypted variable `{name}` to every viewer"));
            Err(error.hint(format!(
                "set it in `environment`, and write `$${name}` in a shell command; or move it to the plain `.env`"
            )))
        }
    }
}

fn is_concealed(context: &Context<'_>, path: &[&str]) -> bool {
    match path {
        ["services", _, "environment" | "command" | "entrypoint", ..] | ["secrets", ..] | ["configs", _, "content"] => {
            true
        }
        ["services", _, "healthcheck", "test"] | ["services", _, "post_start" | "pre_stop", "command"] => {
            !context.site.lacks_confining_options
        }
        // These hold anchors, whose aliases are checked where they are.
        [extension, ..] => extension.starts_with("x-") && *extension != "x-quorate",
        [] => false,
    }
}
