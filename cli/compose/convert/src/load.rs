//! Project loading: finds the files and variables, and resolves `extends`, `include` and overrides
//! into one tree.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::Arc,
};

use crate::{
    diagnostic::{Diagnostic, Result},
    dotenv::{self, EnvFile},
    files::{self, FileKind, FileSystem, Files, resolve},
    interpolate::{Interpolator, Variables},
    merge,
    names::{dns_label, engine_project_name},
    node::{Budget, Node, Value},
    project::ProjectId,
    site::Site,
    sources::RecordedFiles,
    yaml,
};

/// The names of the default file, in order of preference.
const DEFAULT_FILES: [&str; 4] = ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];

/// The names of the default override file, in order of preference.
const OVERRIDE_FILES: [&str; 4] =
    ["compose.override.yml", "compose.override.yaml", "docker-compose.override.yml", "docker-compose.override.yaml"];

/// Maximum length of a chain of `extends` or `include`.
const MAX_CHAIN: usize = 16;

const PROJECT_NAME: &str = "COMPOSE_PROJECT_NAME";

/// The inputs that select and configure a project.
#[derive(Debug, Clone, Default)]
pub struct Options {
    /// The files to merge, where `-` stands for [`Self::stdin`]. If empty, `COMPOSE_FILE` or the
    /// default files in the working directory or its closest parent are used.
    pub files: Vec<PathBuf>,
    /// Whether the project has no files here, so that none is searched for.
    pub ignores_files: bool,
    /// The files of a release, which take the place of the file system.
    pub recorded_files: Option<Arc<RecordedFiles>>,
    /// The contents of standard input.
    pub stdin: Vec<u8>,
    /// The absolute base of the relative paths in these options.
    pub working_directory: PathBuf,
    /// The base of the relative paths in the files, if it is not the directory of the first file.
    pub project_directory: Option<PathBuf>,
    /// A document from the command line, which is merged last. Its relative paths refer to the
    /// working directory.
    pub overlay: Option<String>,
    /// The environment of the process.
    pub environment: BTreeMap<String, String>,
    /// The variables that have come encrypted, by their env file. Their values may reach only Secrets.
    pub secret_variables: BTreeMap<PathBuf, BTreeSet<String>>,
    /// The files that replace `.env`.
    pub env_files: Vec<PathBuf>,
    /// The name that overrides the one from the environment, the file or the directory.
    pub project_name: Option<String>,
    /// The namespace, if it differs from the project's name.
    pub namespace: Option<String>,
    /// The enabled profiles. If empty, `COMPOSE_PROFILES` is used.
    pub profiles: Vec<String>,
    /// The services to select, whatever their profiles. If empty, all enabled ones are selected.
    pub services: Vec<String>,
    /// What is known about the cluster and the images.
    pub site: Site,
    /// The memory that the conversion may use in bytes, if it is not the default of 64 MiB.
    pub memory_limit: Option<usize>,
}

impl Options {
    /// Returns the file system that the project is in.
    pub(crate) fn file_system<'a>(&'a self, system: &'a dyn FileSystem) -> &'a dyn FileSystem {
        self.recorded_files.as_deref().map_or(system, |recorded| recorded)
    }
}

/// Returns a project's name and namespace. Reads no file if the options name the project.
///
/// # Errors
/// Fails if the name depends on a file that is missing or is not valid YAML.
pub fn identify(options: &Options, system: &dyn FileSystem) -> std::result::Result<ProjectId, Diagnostic> {
    let name = match options.project_name.as_ref().or(non_empty(&options.environment, PROJECT_NAME)) {
        Some(name) => name.clone(),
        None => Loader::new(options, options.file_system(system)).discover()?.name,
    };
    Ok(project_id(options, &name))
}

/// Returns the absolute paths of a project's files, in the order of their merge. Standard input is `-`.
///
/// # Errors
/// Fails if the options name no file and there is no default one.
pub fn file_paths(options: &Options, system: &dyn FileSystem) -> std::result::Result<Vec<PathBuf>, Diagnostic> {
    let absolute = |path: &PathBuf| resolve(&options.working_directory, path);
    let env_files: Vec<_> = options.env_files.iter().map(absolute).collect();
    let paths = Loader::new(options, options.file_system(system)).paths(&env_files)?;
    Ok(paths.iter().map(|path| if path.as_os_str() == "-" { path.clone() } else { absolute(path) }).collect())
}

/// The variables of env files that the command line names.
#[derive(Debug)]
pub struct FileVariables {
    /// The values by name.
    pub variables: BTreeMap<String, String>,
    /// The warnings about the files.
    pub warnings: Vec<Diagnostic>,
}

/// Reads env files whose values can refer to the project's variables. A later file overrides an earlier one.
///
/// # Errors
/// Fails if one of these files or of the project's files is missing or invalid.
pub fn read_variables(
    options: &Options,
    system: &dyn FileSystem,
    paths: &[PathBuf],
) -> std::result::Result<FileVariables, Diagnostic> {
    let mut loader = Loader::new(options, options.file_system(system));
    let outer = loader.discover()?.variables;
    // The conversion reports those of the project.
    loader.warnings.clear();
    let paths: Vec<_> = paths.iter().map(|path| resolve(&options.working_directory, path)).collect();
    let variables = loader.read_env_files(&outer, &paths)?;
    Ok(FileVariables { variables, warnings: loader.warnings })
}

/// Reads the variables of an env file that belongs to no project.
///
/// # Errors
/// Fails if the file is invalid, or refers to a variable that it does not set.
pub fn parse_env_file(bytes: &[u8], name: &str) -> std::result::Result<BTreeMap<String, String>, Diagnostic> {
    let file = EnvFile { name, text: &files::decode(bytes, name)?, is_raw: false };
    let (mut variables, mut warnings) = (Variables::new(), Vec::new());
    file.read(&mut variables, &Variables::new(), &mut Budget::new(), &mut warnings)?;
    warnings.into_iter().next().map_or(Ok(variables), Err)
}

/// Returns the Compose file that a directory has by default.
///
/// # Errors
/// Fails if the directory cannot be read.
pub fn default_file(directory: &Path, system: &dyn FileSystem) -> std::result::Result<Option<PathBuf>, Diagnostic> {
    first_existing(Files { system, working_directory: directory }, directory, DEFAULT_FILES)
}

fn first_existing(files: Files<'_>, directory: &Path, names: [&str; 4]) -> Result<Option<PathBuf>> {
    for path in names.map(|name| directory.join(name)) {
        if files.find(&path)?.is_some() {
            return Ok(Some(path));
        }
    }
    Ok(None)
}

fn project_id(options: &Options, name: &str) -> ProjectId {
    let label = dns_label(name);
    let namespace = options.namespace.clone().unwrap_or_else(|| label.clone());
    ProjectId { name: label, namespace, engine_name: engine_project_name(name) }
}

fn non_empty<'a>(variables: &'a Variables, name: &str) -> Option<&'a String> {
    variables.get(name).filter(|value| !value.is_empty())
}

/// A project's merged tree.
pub(crate) struct Document {
    pub(crate) id: ProjectId,
    /// The name as Docker Compose normalises it.
    pub(crate) engine_name: String,
    pub(crate) root: Node,
    /// The project directory.
    pub(crate) directory: PathBuf,
    pub(crate) variables: Variables,
    /// The encrypted variables of the env files that were read, and those that are made from them.
    pub(crate) secret_variables: BTreeSet<String>,
    pub(crate) budget: Budget,
    pub(crate) warnings: Vec<Diagnostic>,
}

pub(crate) fn load(options: &Options, system: &dyn FileSystem) -> Result<Document> {
    let mut loader = Loader::new(options, system);
    let Discovery { name, directory, documents, mut variables } = loader.discover()?;
    variables.insert(PROJECT_NAME.to_owned(), name.clone());
    let mut root = loader.merge_documents(documents, &variables, 0)?;
    merge::remove_resets(&mut root);
    let Loader { budget, warnings, secret_variables, .. } = loader;
    Ok(Document {
        id: project_id(options, &name),
        engine_name: engine_project_name(&name),
        root,
        directory,
        variables,
        secret_variables,
        budget,
        warnings,
    })
}

/// A project before interpolation.
struct Discovery {
    name: String,
    directory: PathBuf,
    documents: Vec<Node>,
    variables: Variables,
}

struct Loader<'a> {
    options: &'a Options,
    files: Files<'a>,
    budget: Budget,
    warnings: Vec<Diagnostic>,
    secret_variables: BTreeSet<String>,
}

impl<'a> Loader<'a> {
    fn new(options: &'a Options, system: &'a dyn FileSystem) -> Self {
        let files = Files { system, working_directory: &options.working_directory };
        let budget = options.memory_limit.map_or_else(Budget::new, Budget::with_limit);
        Self { options, files, budget, warnings: Vec::new(), secret_variables: BTreeSet::new() }
    }

    fn discover(&mut self) -> Result<Discovery> {
        let Options { working_directory, environment, env_files, .. } = self.options;
        let env_files: Vec<_> = env_files.iter().map(|path| resolve(working_directory, path)).collect();
        let named_directory = self.options.project_directory.as_ref().map(|path| resolve(working_directory, path));
        let paths = self.paths(&env_files)?;
        let first = paths.first().map(|path| resolve(working_directory, path)).unwrap_or_default();
        let directory = named_directory.unwrap_or_else(|| first.parent().unwrap_or(working_directory).to_owned());
        let variables = self.variables(environment, &env_files, &directory)?;
        let mut documents = Vec::new();
        for path in &paths {
            documents.extend(match path.as_os_str() == "-" {
                true => self.parse(&files::decode(&self.options.stdin, "stdin")?, "stdin", &directory)?,
                false => self.read(&resolve(working_directory, path), &directory)?,
            });
        }
        if let Some(overlay) = &self.options.overlay {
            documents.extend(self.parse(overlay, "command line", working_directory)?);
        }
        let mut name = self.options.project_name.as_ref().or(non_empty(&variables, PROJECT_NAME)).cloned();
        if let Some(node) = documents.iter().rev().find_map(|root| root.get("name")).filter(|_| name.is_none()) {
            let mut interpolator =
                Interpolator { scopes: &[&variables], budget: &mut self.budget, warnings: &mut self.warnings };
            name = Some(interpolator.text(node.text()?, &node.location)?).filter(|name| !name.is_empty());
        }
        let name = name.or_else(|| directory.file_name().map(|name| name.to_string_lossy().to_lowercase()));
        let name =
            name.filter(|name| name.contains(|letter: char| letter.is_ascii_alphanumeric())).ok_or_else(|| {
                Diagnostic::new("the project's name has no ASCII letter or digit").hint("set a name with -p")
            })?;
        Ok(Discovery { name, directory, documents, variables })
    }

    /// Returns the files to merge. `env_files` are absolute.
    fn paths(&mut self, env_files: &[PathBuf]) -> Result<Vec<PathBuf>> {
        let Options { files, working_directory, project_directory, environment, .. } = self.options;
        if self.options.ignores_files {
            return Err(Diagnostic::new("the command runs without the project's files"));
        }
        if !files.is_empty() {
            return Ok(files.clone());
        }
        let start = resolve(working_directory, project_directory.as_deref().unwrap_or(working_directory));
        let variables = self.variables(environment, env_files, &start)?;
        // The same file is read again for the project, unless that belongs to another directory.
        self.warnings.clear();
        match non_empty(&variables, "COMPOSE_FILE") {
            Some(list) => Ok(list.split(':').map(PathBuf::from).collect()),
            None => self.default_files(&start),
        }
    }

    fn default_files(&self, start: &Path) -> Result<Vec<PathBuf>> {
        for directory in start.ancestors() {
            if let Some(path) = first_existing(self.files, directory, DEFAULT_FILES)? {
                return Ok([path].into_iter().chain(first_existing(self.files, directory, OVERRIDE_FILES)?).collect());
            }
        }
        Err(Diagnostic::new("neither this directory nor its parents contain compose.yaml or docker-compose.yml")
            .hint("name the file with -f"))
    }

    /// Returns `outer` with defaults from the env files, or else from the directory's `.env`.
    fn variables(&mut self, outer: &Variables, env_files: &[PathBuf], directory: &Path) -> Result<Variables> {
        let default = [directory.join(".env")];
        // A directory of this name is usually a Python environment.
        let has_default = self.files.find(&default[0])?.is_some_and(|found| found.kind != FileKind::Directory);
        let paths: &[PathBuf] = if env_files.is_empty() && has_default { &default } else { env_files };
        let mut variables = self.read_env_files(outer, paths)?;
        variables.extend(outer.clone());
        Ok(variables)
    }

    fn read_env_files(&mut self, outer: &Variables, paths: &[PathBuf]) -> Result<Variables> {
        let mut variables = Variables::new();
        for path in paths {
            let (name, text) = (self.files.display(path), self.files.read_text(path)?);
            self.budget.charge(text.len())?;
            let file = EnvFile { name: &name, text: &text, is_raw: false };
            file.read(&mut variables, outer, &mut self.budget, &mut self.warnings)?;
            let encrypted = self.options.secret_variables.get(path).into_iter().flatten();
            self.secret_variables.extend(encrypted.filter(|name| !outer.contains_key(*name)).cloned());
            if !self.secret_variables.is_empty() {
                dotenv::add_derived(&text, &mut self.secret_variables);
                self.secret_variables.retain(|name| !self.options.environment.contains_key(name));
            }
        }
        Ok(variables)
    }

    fn read(&mut self, path: &Path, directory: &Path) -> Result<Vec<Node>> {
        self.parse(&self.files.read_text(path)?, &self.files.display(path), directory)
    }

    fn parse(&mut self, text: &str, name: &str, directory: &Path) -> Result<Vec<Node>> {
        self.budget.charge(text.len())?;
        let documents = yaml::parse(text, name, directory, &mut self.budget)?;
        match documents.iter().find(|root| !root.is_map()) {
            Some(root) => Err(root.report("a Compose file must be a map with the key `services`")),
            None => Ok(documents),
        }
    }

    /// Resolves each document and merges them in order. `depth` counts the enclosing includes.
    fn merge_documents(&mut self, documents: Vec<Node>, variables: &Variables, depth: usize) -> Result<Node> {
        let mut merged: Option<Node> = None;
        for mut root in documents {
            self.prepare(&mut root, variables)?;
            let mut services = BTreeMap::new();
            for (name, _) in root.entries_of("services")? {
                services.insert(name.to_owned(), self.extend(&root, name, variables, &mut Vec::new())?);
            }
            if let Some(node) = merge::child(&mut root, &["services"]) {
                node.value = Value::Map(services);
            }
            for root in self.includes(&mut root, variables, depth)?.into_iter().chain([root]) {
                match &mut merged {
                    Some(merged) => merge::merge(merged, root),
                    None => merged = Some(root),
                }
            }
        }
        merged.ok_or_else(|| Diagnostic::new("the Compose file is empty"))
    }

    /// Interpolates and normalises a document.
    fn prepare(&mut self, root: &mut Node, variables: &Variables) -> Result<()> {
        Interpolator { scopes: &[variables], budget: &mut self.budget, warnings: &mut self.warnings }.tree(root)?;
        match merge::child(root, &["services"]).map(|services| &mut services.value) {
            Some(Value::Map(services)) => services.values_mut().try_for_each(merge::normalize),
            _ => Ok(()),
        }
    }

    /// Returns a service of `root` merged onto the services that it extends. `chain` holds the
    /// services that led here.
    fn extend(&mut self, root: &Node, name: &str, variables: &Variables, chain: &mut Vec<String>) -> Result<Node> {
        let file = &root.location.file;
        let missing = || Diagnostic::new(format!("`extends` names service `{name}`, which {file} does not define"));
        let mut service = self.budget.copy(root.definition("services", name).ok_or_else(missing)?)?;
        let Some(extends) = take(&mut service, "extends") else { return Ok(service) };
        let link = format!("{file}:{name}");
        let is_cycle = chain.contains(&link);
        chain.push(link);
        if is_cycle {
            return Err(extends.problem(format!("forms a cycle: {}", chain.join(" → "))));
        }
        if chain.len() > MAX_CHAIN {
            return Err(extends.problem(format!("exceeds the limit of {MAX_CHAIN} levels")));
        }
        let base_name = if extends.is_map() { extends.require("service")? } else { &extends }.text()?;
        let base = match extends.text_of("file")? {
            None => self.extend(root, base_name, variables, chain),
            Some(path) => self
                .read_base(&resolve(&extends.directory, path), variables)
                .and_then(|other| self.extend(&other, base_name, variables, chain)),
        };
        let mut base = base.map_err(|error| error.at(&extends.location))?;
        (base.key, base.location) = (service.key.clone(), service.location.clone());
        merge::merge(&mut base, service);
        Ok(base)
    }

    fn read_base(&mut self, path: &Path, variables: &Variables) -> Result<Node> {
        let root = self.read(path, path.parent().unwrap_or(path))?.into_iter().next();
        let mut root = root.ok_or_else(|| Diagnostic::new(format!("{} is empty", self.files.display(path))))?;
        self.prepare(&mut root, variables)?;
        Ok(root)
    }

    /// Removes `include` from a document, and loads the projects that it names.
    fn includes(&mut self, root: &mut Node, variables: &Variables, depth: usize) -> Result<Vec<Node>> {
        let Some(include) = take(root, "include") else { return Ok(Vec::new()) };
        if depth == MAX_CHAIN {
            return Err(include.problem(format!("forms a cycle or exceeds the limit of {MAX_CHAIN} levels")));
        }
        let mut included: Vec<Node> = Vec::new();
        for item in include.items()? {
            let project = self.include(item, variables, depth).map_err(|error| error.at(&item.location))?;
            for (name, service) in project.entries_of("services")? {
                if let Some(other) = included.iter().find_map(|other| other.definition("services", name)) {
                    if other.location == service.location {
                        continue;
                    }
                    return Err(service.problem(format!("is already defined in {}", other.location)));
                }
            }
            included.push(project);
        }
        Ok(included)
    }

    fn include(&mut self, item: &Node, variables: &Variables, depth: usize) -> Result<Node> {
        let paths = |node: Option<&Node>| -> Result<Vec<PathBuf>> {
            let items = node.map_or(Ok([].as_slice()), Node::items)?;
            items.iter().map(|path| Ok(resolve(&item.directory, path.text()?))).collect()
        };
        let files = paths(Some(if item.is_map() { item.require("path")? } else { item }))?;
        let directory = paths(item.get("project_directory"))?.pop();
        let directory = directory.or_else(|| Some(files.first()?.parent()?.to_owned())).unwrap_or_default();
        let variables = self.variables(variables, &paths(item.get("env_file"))?, &directory)?;
        let mut documents = Vec::new();
        for path in &files {
            documents.extend(self.read(path, &directory)?);
        }
        self.merge_documents(documents, &variables, depth + 1)
    }
}

/// Removes a key from a map, and returns its value unless that is null.
fn take(node: &mut Node, key: &str) -> Option<Node> {
    match &mut node.value {
        Value::Map(entries) => entries.remove(key).filter(|node| !node.is_null()),
        _ => None,
    }
}
