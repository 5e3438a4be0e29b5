//! The variables of a container.
//!
//! Invariant: a value from `.env`, from the shell or from an env file reaches the environment through a Secret, because
//! every viewer of the project reads its workloads.

use std::collections::BTreeMap;

use data_encoding::BASE64;
use serde_json::{Map, Value, json};

use super::{
    build::value_or_variable,
    context::{Context, escape},
    graph::Member,
    pod::Pod,
};
use crate::{
    diagnostic::Result, dotenv::EnvFile, files::resolve, interpolate::Variables, names::dns_label, node::Node,
};

/// The end of the name of the Secret with a container's interpolated values.
pub const VARIABLES_SUFFIX: &str = "-variables";

/// The parts of a variable's name that make its value a secret in a command too.
const SECRET_WORDS: [&str; 6] = ["CREDENTIAL", "KEY", "PASS", "_PW", "SECRET", "TOKEN"];

/// The start of the variables through which a command gets its secrets.
const COMMAND_PREFIX: &str = "COMPOSE_SECRET_";

/// The environment of one container under construction.
pub(super) struct Environment<'a> {
    member: &'a Member<'a>,
    /// The values that the template must not show.
    concealed: BTreeMap<String, String>,
}

impl<'a> Environment<'a> {
    pub(super) const fn new(member: &'a Member<'a>) -> Self {
        Self { member, concealed: BTreeMap::new() }
    }

    /// Escapes a word of the command. A secret in it becomes a reference, which the node expands.
    pub(super) fn conceal(&mut self, context: &Context<'_>, word: &str) -> String {
        let commands = ["entrypoint", "command"].into_iter().filter_map(|key| self.member.node.get(key));
        let names = commands.flat_map(|node| node.items().unwrap_or_default()).flat_map(|item| &item.variables);
        let is_secret = |name: &&String| {
            context.secret_variables.contains(*name)
                || SECRET_WORDS.iter().any(|part| name.to_ascii_uppercase().contains(part))
        };
        for name in names.filter(is_secret) {
            let Some(value) = context.variables.get(name).filter(|value| !value.is_empty()) else { continue };
            if let Some((before, after)) = word.split_once(value.as_str()) {
                self.concealed.insert(format!("{COMMAND_PREFIX}{name}"), value.clone());
                let (before, after) = (self.conceal(context, before), self.conceal(context, after));
                // A `$` before the reference would escape it.
                let guard = if before.ends_with('$') { "$" } else { "" };
                return format!("{before}{guard}$({COMMAND_PREFIX}{name}){after}");
            }
        }
        escape(word)
    }

    /// Adds `environment` and `env_file` to the container, and their Secrets to the pod.
    pub(super) fn apply(mut self, context: &mut Context<'_>, pod: &mut Pod, container: &mut Value) -> Result<()> {
        let service = self.member.node;
        let mut from_files = read_env_files(context, service)?;
        let secret = dns_label(&format!("{}{VARIABLES_SUFFIX}", self.member.label));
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
