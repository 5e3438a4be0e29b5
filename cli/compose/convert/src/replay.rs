//! The conversion between options and the sources that a release stores.

use std::{collections::BTreeSet, path::PathBuf, sync::Arc};

use data_encoding::BASE64;

use crate::{
    load::Options,
    sources::{RecordedFiles, Sources},
};

impl Sources {
    pub(crate) fn new(options: &Options, definitions: BTreeSet<PathBuf>, recorded: RecordedFiles) -> Self {
        let mut texts: Vec<String> = definitions.iter().filter_map(|path| recorded.text(path)).collect();
        texts.push(String::from_utf8_lossy(&options.stdin).into_owned());
        let is_separator = |letter: char| !letter.is_ascii_alphanumeric() && letter != '_';
        let words: BTreeSet<&str> = texts.iter().flat_map(|text| text.split(is_separator)).collect();
        let mut environment = options.environment.clone();
        // `HOME` is the value of `~`.
        environment.retain(|name, _| words.contains(name.as_str()) || name.starts_with("COMPOSE_") || name == "HOME");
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
