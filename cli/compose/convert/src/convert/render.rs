//! Rendering of a loaded project as one Compose file, as `docker compose config` prints it.
//!
//! Invariant: the result, saved in the project directory, describes the same services without any
//! variable or other Compose file.

use std::{
    collections::BTreeSet,
    path::{Component, Path, PathBuf},
};

use serde_json::{Map, Value, json};

use super::{context::Context, environment, outline::with_selected_groups};
use crate::{
    diagnostic::{Diagnostic, Result, without_repetitions},
    files::{FileSystem, resolve},
    load::Options,
    node::{self, Node},
};

/// The keys whose values are booleans.
const BOOLEAN_KEYS: &str = "attach attachable create_host_path disable enable_ipv4 enable_ipv6 external init internal \
    no_cache nocopy oom_kill_disable privileged pull read_only required stdin_open tty use_api_socket";

/// The keys whose values can be integers.
const INTEGER_KEYS: &str = "count cpu_count cpu_shares hard max_attempts max_replicas_per_node mem_swappiness mode \
    oom_score_adj parallelism pids pids_limit priority replicas retries scale soft";

/// The keys of maps in which users choose the keys, and all values are text.
const TEXT_MAPS: &str = "additional_contexts annotations args driver_opts environment extra_hosts labels options \
    storage_opt sysctls";

/// The treatment of the key `env_file`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EnvFiles {
    /// The files' variables move into `environment`.
    Inline,
    /// The key stays, and the files are not read.
    Keep,
}

/// A project as one document.
#[derive(Debug, Clone)]
pub struct Rendered {
    /// The Compose file.
    pub document: Value,
    /// The problems of the files, such as unset variables.
    pub warnings: Vec<Diagnostic>,
}

/// Loads a project and renders its selected services with all top-level definitions.
///
/// # Errors
/// Fails if a file is unreadable or invalid, or the services refer to each other incorrectly.
pub fn render(
    options: &Options,
    system: &dyn FileSystem,
    env_files: EnvFiles,
) -> std::result::Result<Rendered, Diagnostic> {
    with_selected_groups(options, system, |context, groups| {
        let mut document = Map::new();
        let root = context.root;
        for (key, node) in root.entries()? {
            match key {
                "version" | "services" => {}
                "configs" | "secrets" if node.is_map() => {
                    document.insert(key.to_owned(), file_definitions(node)?);
                }
                _ => {
                    document.insert(key.to_owned(), to_json(node, &[key]));
                }
            }
        }
        if let Some(name) = context.variables.get("COMPOSE_PROJECT_NAME") {
            document.insert("name".to_owned(), literal(name));
        }
        let mut services = Map::new();
        for member in groups.iter().flat_map(|group| &group.members) {
            services.insert(member.name.to_owned(), service(context, member.node, env_files)?);
        }
        document.insert("services".to_owned(), Value::Object(services));
        let warnings = without_repetitions(std::mem::take(&mut context.warnings));
        Ok(Rendered { document: Value::Object(document), warnings })
    })
}

/// Returns text that interpolation leaves as it is.
fn literal(text: &str) -> Value {
    Value::String(text.replace('$', "$$"))
}

fn literal_path(path: &Path) -> Value {
    literal(&path.to_string_lossy())
}

fn is_listed(list: &str, key: &str) -> bool {
    list.split(' ').any(|listed| listed == key)
}

/// Converts a tree, and restores the types that the tree does not keep. `path` has the keys from the
/// service or the top level down to the node.
fn to_json(node: &Node, path: &[&str]) -> Value {
    match &node.value {
        node::Value::Null => Value::Null,
        node::Value::Scalar(text) => typed(node, text, path).unwrap_or_else(|| literal(text)),
        node::Value::List(items) => items.iter().map(|item| to_json(item, path)).collect(),
        node::Value::Map(entries) => {
            let mut map = Map::new();
            for (key, entry) in entries {
                let mut entry_path = path.to_vec();
                entry_path.push(key.as_str());
                map.insert(key.clone(), to_json(entry, &entry_path));
            }
            Value::Object(map)
        }
    }
}

/// Returns a scalar as a boolean or an integer, if its key has that type.
fn typed(node: &Node, text: &str, path: &[&str]) -> Option<Value> {
    let (key, parents) = path.split_last()?;
    let parent = parents.last().copied().unwrap_or_default();
    if is_listed(TEXT_MAPS, parent) {
        return None;
    }
    // The `restart` of a service is a policy, and that of a dependency is a flag.
    if is_listed(BOOLEAN_KEYS, key) || matches!(path, ["depends_on", _, "restart"]) {
        return node.boolean().ok().map(Value::Bool);
    }
    let is_integer = is_listed(INTEGER_KEYS, key) || matches!(path, ["ulimits", _] | ["ports", "target"]);
    // A leading zero marks an octal mode, which stays text.
    let number = text.parse::<i64>().ok().filter(|number| is_integer && number.to_string() == text)?;
    Some(Value::from(number))
}

/// Renders the top-level `configs` or `secrets`.
fn file_definitions(section: &Node) -> Result<Value> {
    let mut definitions = Map::new();
    for (name, definition) in section.entries()? {
        let mut rendered = to_json(definition, &[]);
        if let Some(file) = definition.get("file") {
            rendered["file"] = absolute(file)?;
        }
        definitions.insert(name.to_owned(), rendered);
    }
    Ok(Value::Object(definitions))
}

/// Renders a path so that it no longer depends on the file that contains it.
fn absolute(node: &Node) -> Result<Value> {
    let text = node.text()?;
    let is_url = text.contains(':') || text.starts_with("git@");
    if is_url || text.starts_with('~') {
        return Ok(literal(text));
    }
    Ok(literal_path(&resolve(&node.directory, text)))
}

fn service(context: &mut Context<'_>, node: &Node, env_files: EnvFiles) -> Result<Value> {
    let mut rendered = to_json(node, &[]);
    if let Some(build) = node.get("build").filter(|build| build.is_map()) {
        rendered["build"]["context"] = match build.get("context") {
            Some(directory) => absolute(directory)?,
            None => literal_path(&build.directory),
        };
        for (name, directory) in build.entries_of("additional_contexts")? {
            rendered["build"]["additional_contexts"][name] = absolute(directory)?;
        }
        for (name, value) in inherited(context, build, "args")? {
            rendered["build"]["args"][name] = value;
        }
    }
    for (name, dependency) in node.entries_of("depends_on")? {
        if dependency.is_null() {
            rendered["depends_on"][name] = json!({"condition": "service_started"});
        }
    }
    if node.get("volumes").is_some() {
        rendered["volumes"] = volumes(context.directory, node.items_of("volumes")?)?;
    }
    for (name, value) in inherited(context, node, "environment")? {
        rendered["environment"][name] = value;
    }
    match env_files {
        EnvFiles::Inline => {
            for (name, value) in environment::read_env_files(context, node)? {
                let entry = &mut rendered["environment"][name.as_str()];
                if entry.is_null() {
                    *entry = literal(&value);
                }
            }
            if let Some(keys) = rendered.as_object_mut() {
                keys.remove("env_file");
            }
        }
        EnvFiles::Keep => {
            for (index, item) in node.items_of("env_file")?.iter().enumerate() {
                match item.is_map() {
                    true => rendered["env_file"][index]["path"] = absolute(item.require("path")?)?,
                    false => rendered["env_file"][index] = absolute(item)?,
                }
            }
        }
    }
    Ok(rendered)
}

/// Returns the entries of `environment` or `args` that take their values from the project's variables.
fn inherited<'n>(context: &Context<'_>, parent: &'n Node, key: &str) -> Result<Vec<(&'n str, Value)>> {
    let mut entries = Vec::new();
    for (name, node) in parent.entries_of(key)? {
        if let Some(value) = context.variables.get(name).filter(|_| node.is_null()) {
            entries.push((name, literal(value)));
        }
    }
    Ok(entries)
}

/// Renders a service's `volumes`, without the entries that a later one for the same target overrides.
///
/// A relative source stays relative, because only such a directory is copied to a remote cluster.
fn volumes(project_directory: &Path, items: &[Node]) -> Result<Value> {
    let mut targets = BTreeSet::new();
    let mut rendered = Vec::new();
    for item in items.iter().rev() {
        let rebase = |source: &str| relative_to(project_directory, &resolve(&item.directory, source));
        let mut entry = to_json(item, &["volumes"]);
        let target = if item.is_map() {
            let is_bind = item.text_of("type")? == Some("bind");
            if let Some(source) = item.text_of("source")?.filter(|source| is_bind && !source.starts_with(['/', '~'])) {
                entry["source"] = literal_path(&rebase(source));
            }
            item.require("target")?.text()?
        } else {
            let text = item.text()?.trim();
            let (source, rest) = text.split_once(':').unwrap_or((text, ""));
            if source.starts_with('.') && !rest.is_empty() {
                entry = literal(&format!("{}:{rest}", rebase(source).display()));
            }
            // An anonymous volume has only a target, and perhaps an access mode.
            rest.split(':').next().filter(|target| target.starts_with('/')).unwrap_or(source)
        };
        if targets.insert(resolve(Path::new("/"), target)) {
            rendered.push(entry);
        }
    }
    rendered.reverse();
    Ok(Value::Array(rendered))
}

/// Returns the way from a directory to a path, starting with `.` or `..`. Both must be normalised.
fn relative_to(directory: &Path, path: &Path) -> PathBuf {
    let shared = directory.components().zip(path.components()).take_while(|(left, right)| left == right).count();
    let mut relative: PathBuf = directory.components().skip(shared).map(|_| Component::ParentDir).collect();
    if relative.as_os_str().is_empty() {
        relative.push(".");
    }
    relative.extend(path.components().skip(shared));
    relative
}
