//! The variables of a container.
//!
//! Invariant: a value from `.env`, from the shell or from an env file reaches the environment and the commands
//! through a Secret, because every viewer of the project reads its workloads.

use std::{cmp::Reverse, collections::BTreeMap};

use data_encoding::BASE64;
use quorate_objects::pod::container_options::COMMAND_SECRET_PREFIX;
use serde_json::{Map, Value, json};

use super::{
    build::value_or_variable,
    context::{Context, escape},
    graph::Member,
    pod::Pod,
};
use crate::{
    diagnostic::Result,
    dotenv::EnvFile,
    files::resolve,
    interpolate::Variables,
    names::dns_label,
    node::{self, Node},
};

/// The characters that do not survive the splitting of a command into words.
const WORD_SYNTAX: [char; 7] = [' ', '\t', '\n', '\r', '\'', '"', '\\'];

/// The use of a command, which decides how the node reads it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CommandKind {
    Main,
    Probe,
    /// The node expands no other variables in it, so it needs no escaping.
    Hook,
}

/// The environment of one container under construction.
pub(super) struct Environment<'a> {
    member: &'a Member<'a>,
    /// The values that the template must not show.
    concealed: BTreeMap<String, String>,
    /// Whether a probe or a hook refers to one of them.
    has_secrets_in_commands: bool,
}

impl<'a> Environment<'a> {
    pub(super) const fn new(member: &'a Member<'a>) -> Self {
        Self { member, concealed: BTreeMap::new(), has_secrets_in_commands: false }
    }

    /// Returns the `words` of the command `node` as the template has them: each value of a variable becomes a
    /// reference, which the node expands.
    pub(super) fn conceal(&mut self, context: &Context<'_>, node: &Node, words: &[String], kind: CommandKind) -> Value {
        let is_possible = kind == CommandKind::Main || !context.site.lacks_confining_options;
        let secrets = if is_possible { secrets_of(node) } else { Vec::new() };
        let literal = |text: &str| if kind == CommandKind::Hook { text.to_owned() } else { escape(text) };
        let conceal_word = |word: &String| {
            let (mut result, mut rest) = (String::new(), word.as_str());
            while let Some((before, (name, value))) = split_at_secret(rest, &secrets) {
                // A `$` before the reference would escape it.
                let guard = if before.ends_with('$') && kind != CommandKind::Hook { "$" } else { "" };
                result.extend([&literal(before), guard, "$(", name, ")"]);
                rest = &rest[before.len() + value.len()..];
                self.concealed.insert(name.clone(), (*value).to_owned());
                self.has_secrets_in_commands |= kind != CommandKind::Main;
            }
            result + &literal(rest)
        };
        words.iter().map(conceal_word).collect()
    }

    /// Adds `environment` and `env_file` to the container, and their Secrets to the pod.
    pub(super) fn apply(mut self, context: &mut Context<'_>, pod: &mut Pod, container: &mut Value) -> Result<()> {
        let service = self.member.node;
        pod.container_options(&self.member.label).secrets_in_commands = self.has_secrets_in_commands;
        let mut from_files = read_env_files(context, service)?;
        let secret = dns_label(&format!("{}-variables", self.member.label));
        let reference =
            |name: &str| json!({"name": name, "valueFrom": {"secretKeyRef": {"name": secret, "key": key_of(name)}}});
        let mut variables: Vec<Value> = self.concealed.keys().map(|name| reference(name)).collect();
        for (name, node) in service.entries_of("environment")? {
            let value = value_or_variable(context, name, node)?;
            if name.is_empty() || !name.bytes().all(|byte| (b' '..=b'~').contains(&byte) && byte != b'=') {
                return Err(node.report("a variable's name must be printable ASCII without `=`"));
            }
            let Some(value) = value else { continue };
            from_files.remove(name);
            if node.is_null() || !node.variables.is_empty() {
                self.concealed.insert(name.to_owned(), value.to_owned());
                variables.push(reference(name));
            } else {
                variables.push(json!({"name": name, "value": escape(value)}));
            }
        }
        if !variables.is_empty() {
            container["env"] = json!(variables);
        }
        if !self.concealed.is_empty() {
            let entries = self.concealed.into_iter().map(|(name, value)| (key_of(&name), value));
            add_secret(context, pod, &secret, service, entries.collect())?;
        }
        if let Some(node) = service.get("env_file").filter(|_| !from_files.is_empty()) {
            let name = dns_label(&format!("{}-env", self.member.label));
            add_secret(context, pod, &name, node, from_files)?;
            container["envFrom"] = json!([{"secretRef": {"name": name}}]);
        }
        Ok(())
    }
}

/// The name of a reference, and its value.
type Secret<'a> = (String, &'a str);

/// Returns the values that variables have given to a command, the longest first.
fn secrets_of(command: &Node) -> Vec<Secret<'_>> {
    let mut secrets = Vec::new();
    // A command of another shape has been refused.
    for (name, value) in command.items().unwrap_or_default().iter().flat_map(|item| &item.variables) {
        secrets.push((format!("{COMMAND_SECRET_PREFIX}{name}"), value.as_str()));
        if matches!(command.value, node::Value::Scalar(_)) && value.contains(WORD_SYNTAX) {
            let parts = value.split(WORD_SYNTAX).filter(|part| !part.is_empty()).zip(1..);
            secrets.extend(parts.map(|(part, number)| (format!("{COMMAND_SECRET_PREFIX}{number}_{name}"), part)));
        }
    }
    secrets.sort_by_key(|(_, value)| Reverse(value.len()));
    secrets
}

/// Returns the first secret in a text, and the text before it.
fn split_at_secret<'t, 's>(text: &'t str, secrets: &'s [Secret<'s>]) -> Option<(&'t str, &'s Secret<'s>)> {
    text.char_indices().find_map(|(at, _)| {
        let secret = secrets.iter().find(|(_, value)| text[at..].starts_with(value))?;
        Some((&text[..at], secret))
    })
}

/// Returns the key of a variable in a Secret, whose keys allow fewer characters.
fn key_of(name: &str) -> String {
    let encode = |byte: u8| match byte {
        b'0'..=b'9' | b'A'..=b'Z' | b'a'..=b'z' | b'_' => char::from(byte).to_string(),
        _ => format!("-{byte:02x}"),
    };
    name.bytes().map(encode).collect()
}

fn add_secret(context: &mut Context<'_>, pod: &mut Pod, name: &str, node: &Node, values: Variables) -> Result<()> {
    let data: Map<_, _> =
        values.into_iter().map(|(key, value)| (key, json!(BASE64.encode(value.as_bytes())))).collect();
    let secret = context.object("Secret", name, Some(&pod.service), &node.location, json!({"data": data}))?;
    pod.resources.push(secret);
    Ok(())
}

/// Returns the variables of a service's env files. A later file overrides an earlier one.
pub(super) fn read_env_files(context: &mut Context<'_>, service: &Node) -> Result<Variables> {
    let mut from_files = Variables::new();
    for item in service.items_of("env_file")? {
        let path = if item.is_map() { item.require("path")? } else { item };
        let path = resolve(&path.directory, path.text()?);
        let is_raw =
            item.get("format").map(|it| it.parse("`raw`", |text| (text == "raw").then_some(()))).transpose()?;
        if !item.get("required").map_or(Ok(true), Node::boolean)? && context.files.find(&path)?.is_none() {
            continue;
        }
        let text = context.files.read_text(&path).map_err(|error| error.at(&item.location))?;
        context.budget.charge(text.len()).map_err(|error| error.at(&item.location))?;
        let file = EnvFile { name: &context.files.display(&path), text: &text, is_raw: is_raw.is_some() };
        file.read(&mut from_files, context.variables, &mut context.budget, &mut context.warnings)?;
    }
    Ok(from_files)
}
