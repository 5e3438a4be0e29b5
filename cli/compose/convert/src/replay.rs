//! The conversion between options and the sources that a release stores.
//!
//! Invariant: a variable of the user's shell is stored only if a file takes its value.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::Arc,
};

use data_encoding::BASE64;

use crate::{
    files,
    interpolate::referenced_names,
    load::Options,
    node::{Budget, Node, Value},
    sources::{RecordedFiles, Sources},
    yaml,
};

impl Sources {
    pub(crate) fn new(options: &Options, definitions: BTreeSet<PathBuf>, recorded: RecordedFiles) -> Self {
        let texts = definitions.iter().filter_map(|path| recorded.text(path));
        // Input that is no text has failed the conversion.
        let texts = texts.chain(files::decode(&options.stdin, "").ok());
        let used: BTreeSet<String> = texts.flat_map(|text| used_variables(&text)).collect();
        let mut environment = options.environment.clone();
        // `HOME` is the value of `~`.
        environment.retain(|name, _| used.contains(name) || name.starts_with("COMPOSE_") || name == "HOME");
        Self {
            working_directory: options.working_directory.clone(),
            project_directory: options.project_directory.clone(),
            files: options.files.clone(),
            env_files: options.env_files.clone(),
            profiles: options.profiles.clone(),
            stdin: BASE64.encode(&options.stdin),
            local_node: options.site.local_node.clone(),
            definitions,
            environment,
            recorded,
        }
    }

    /// Returns options that convert these files, and see none of this machine.
    #[must_use]
    pub fn into_options(self) -> Options {
        let mut options = Options {
            files: self.files,
            // What cannot be decoded fails as an empty file.
            stdin: BASE64.decode(self.stdin.as_bytes()).unwrap_or_default(),
            working_directory: self.working_directory,
            project_directory: self.project_directory,
            environment: self.environment,
            env_files: self.env_files,
            profiles: self.profiles,
            recorded_files: Some(Arc::new(self.recorded)),
            ..Options::default()
        };
        options.site.local_node = self.local_node;
        options
    }
}

/// Returns the variables whose values a Compose file or an env file takes.
fn used_variables(text: &str) -> Vec<String> {
    let mut names = Vec::new();
    match yaml::parse(text, "", Path::new(""), &mut Budget::new()) {
        Ok(documents) if documents.iter().all(Node::is_map) && !is_env_file(text) => {
            documents.iter().for_each(|root| add_used_variables(root, &mut names));
        }
        _ => {
            for line in text.lines().map(str::trim).filter(|line| !line.starts_with('#')) {
                names.extend(referenced_names(line).map(str::to_owned));
                // A name without a value takes that of the shell.
                names.push(line.trim_start_matches("export ").trim().to_owned());
            }
        }
    }
    names
}

/// A line such as `A=b: c` is valid YAML too.
fn is_env_file(text: &str) -> bool {
    let first = text.lines().map(str::trim).find(|line| !line.is_empty() && !line.starts_with('#'));
    first.and_then(|line| line.split(':').next()).is_some_and(|key| key.contains('='))
}

fn add_used_variables(node: &Node, names: &mut Vec<String>) {
    match &node.value {
        // As in `environment: {NAME: }`.
        Value::Null => names.push(node.key.to_string()),
        Value::Scalar(text) => {
            names.extend(referenced_names(text).map(str::to_owned));
            // As in `environment: [NAME]`, and in the `environment: NAME` of a secret.
            names.extend(matches!(&*node.key, "environment" | "args").then(|| text.clone()));
        }
        Value::List(items) => items.iter().for_each(|item| add_used_variables(item, names)),
        Value::Map(entries) => entries.values().for_each(|entry| add_used_variables(entry, names)),
    }
}
