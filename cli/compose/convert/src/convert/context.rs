//! The state of one conversion, and the construction of objects.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use serde_json::{Value, json};

use super::known_keys;
use crate::{
    diagnostic::{Diagnostic, Location, Result},
    files::{FileSystem, Files},
    interpolate::Variables,
    load::{self, Document, Options},
    node::{Budget, Node},
    project::{PROJECT_LABEL, ProjectId, Resource, SERVICE_LABEL},
    site::Site,
    sources::Recorder,
};

/// Approximate size in memory of a map without its contents, in bytes. Even a small one has a B-tree node.
const MAP_SIZE: usize = 512;

pub(super) struct Context<'a> {
    pub(super) id: ProjectId,
    pub(super) root: &'a Node,
    pub(super) site: &'a Site,
    /// The project directory.
    pub(super) directory: &'a Path,
    pub(super) files: Files<'a>,
    pub(super) recorder: &'a Recorder<'a>,
    pub(super) variables: &'a Variables,
    /// See [`Options::secret_variables`].
    pub(super) secret_variables: &'a BTreeSet<String>,
    pub(super) budget: Budget,
    pub(super) warnings: Vec<Diagnostic>,
    pub(super) manifest_warnings: Vec<Diagnostic>,
    /// The node that `host-gateway` stands for, once a service has used it.
    pub(super) host_gateway: Option<String>,
    /// The origin of each object, by kind and name.
    objects: BTreeMap<(&'static str, String), Location>,
}

/// Loads a project and checks its keys. Passes `read` the context, which has the warnings from
/// loading, and the project's name as Docker Compose normalises it.
pub(super) fn with_context<T>(
    options: &Options,
    system: &dyn FileSystem,
    read: impl FnOnce(Context<'_>, String) -> Result<T>,
) -> Result<T> {
    let recorder = Recorder::new(options.file_system(system));
    let system: &dyn FileSystem = &recorder;
    let Document { id, engine_name, root, directory, variables, secret_variables, budget, warnings } =
        load::load(options, system)?;
    known_keys::check(&root)?;
    let context = Context {
        id,
        root: &root,
        site: &options.site,
        directory: &directory,
        files: Files { system, working_directory: &options.working_directory },
        recorder: &recorder,
        variables: &variables,
        secret_variables: &secret_variables,
        budget,
        warnings,
        manifest_warnings: Vec::new(),
        host_gateway: None,
        objects: BTreeMap::new(),
    };
    read(context, engine_name)
}

impl Context<'_> {
    pub(super) fn warn(&mut self, warning: Diagnostic) {
        self.warnings.push(warning);
    }

    /// Adds a warning about the manifests, unless one with the same message exists.
    pub(super) fn warn_manifests_once(&mut self, warning: Diagnostic) {
        if self.manifest_warnings.iter().all(|other| other.message != warning.message) {
            self.manifest_warnings.push(warning);
        }
    }

    /// Warns that a key has no effect.
    pub(super) fn ignore(&mut self, node: &Node, reason: &str) {
        node.mark_read();
        self.warn(node.problem(format!("is ignored: {reason}")));
    }

    /// Returns the labels that select a service's pods.
    pub(super) fn selector(&self, service: &str) -> Value {
        json!({PROJECT_LABEL: self.id.name, SERVICE_LABEL: service})
    }

    pub(super) fn has_object(&self, kind: &'static str, name: &str) -> bool {
        self.objects.contains_key(&(kind, name.to_owned()))
    }

    /// Counts generated data against the project's size limit.
    pub(super) fn charge(&mut self, bytes: usize, location: &Location) -> Result<()> {
        let hint = "the generated objects count too; use fewer services, ports, names or mounted files";
        self.budget.charge(bytes).map_err(|error| error.at(location).hint(hint))
    }

    /// Completes `body` with its type, name, namespace and labels. Fails if the name is taken, or the
    /// project has become too large.
    pub(super) fn object(
        &mut self,
        kind: &'static str,
        name: &str,
        service: Option<&str>,
        location: &Location,
        mut body: Value,
    ) -> Result<Resource> {
        if let Some(first) = self.objects.insert((kind, name.to_owned()), location.clone()) {
            let message = format!("this definition and the one in {first} both become the {kind} `{name}`");
            return Err(Diagnostic::new(message).at(location).hint("rename one of them"));
        }
        body["apiVersion"] = json!(match kind {
            "Deployment" | "DaemonSet" => "apps/v1",
            "Job" => "batch/v1",
            "Ingress" | "NetworkPolicy" => "networking.k8s.io/v1",
            _ => "v1",
        });
        body["kind"] = json!(kind);
        let metadata = &mut body["metadata"];
        metadata["name"] = json!(name);
        metadata["labels"] = service.map_or_else(|| json!({PROJECT_LABEL: self.id.name}), |name| self.selector(name));
        if kind != "PersistentVolume" {
            metadata["namespace"] = json!(self.id.namespace);
        }
        self.charge(size_in_memory(&body), location)?;
        Ok(Resource { object: body, location: location.clone() })
    }
}

/// Returns the approximate size of a value in memory, in bytes.
fn size_in_memory(value: &Value) -> usize {
    let contents: usize = match value {
        Value::String(text) => text.len(),
        Value::Array(items) => items.iter().map(size_in_memory).sum(),
        Value::Object(fields) => {
            MAP_SIZE + fields.iter().map(|(key, field)| key.len() + size_in_memory(field)).sum::<usize>()
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => 0,
    };
    size_of::<Value>() + contents
}

/// Appends an item to a list that may still be null, unless the list contains it.
pub(super) fn push(list: &mut Value, item: Value) {
    match list {
        Value::Array(items) if items.contains(&item) => {}
        Value::Array(items) => items.push(item),
        _ => *list = json!([item]),
    }
}

/// Escapes text against Kubernetes' expansion of `$(NAME)` and `$$`.
pub(super) fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for (at, letter) in text.char_indices() {
        if letter == '$' && text[at + 1..].starts_with(['$', '(']) {
            escaped.push('$');
        }
        escaped.push(letter);
    }
    escaped
}
