//! The process document of a container's main process and of commands that run beside it.

use std::collections::BTreeMap;

use quorate_objects::pod::container_options::ULIMITS;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{capability::CapabilitySet, error::ConfigError, path::check_absolute, user::User};

const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
const DEFAULT_TERM: &str = "xterm";
/// Without a value, crun keeps the daemon's mask.
const UMASK: u32 = 0o022;

/// A container's main process.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Process {
    /// The program and its arguments.
    pub args: Vec<String>,
    /// The image's variables followed by the container's. The last value of a name counts. `PATH`, `HOME`
    /// and, with a terminal, `TERM` have defaults.
    pub env: Vec<(String, String)>,
    /// The absolute working directory. `None` means the root.
    pub working_dir: Option<String>,
    /// The user and groups.
    pub user: User,
    /// Whether it gets a terminal.
    pub terminal: bool,
    /// Limits by name, such as `nofile`. Others are inherited from the caller of the OCI runtime.
    pub ulimits: BTreeMap<String, Ulimit>,
}

/// A resource limit. `u64::MAX` means unlimited.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ulimit {
    /// The enforced limit.
    pub soft: u64,
    /// The value up to which a process may raise it.
    pub hard: u64,
}

/// A command to run in an existing container.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Exec {
    /// The program and its arguments.
    pub args: Vec<String>,
    /// Variables that add to or override the container's.
    pub env: Vec<(String, String)>,
    /// Whether it gets a terminal.
    pub terminal: bool,
    /// Overrides the container's user and groups.
    pub user: Option<User>,
    /// Overrides the container's working directory.
    pub working_dir: Option<String>,
}

/// Serializes to the process file that an OCI runtime's `exec` reads.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub struct ExecProcess(Document);

impl ExecProcess {
    /// Returns the container's `oom_score_adj`. crun ignores it in a process file, so the caller must run
    /// the OCI runtime with this score.
    #[must_use]
    pub const fn oom_score(&self) -> i32 {
        self.0.oom_score_adj
    }
}

/// The restrictions that all processes of a container share.
pub(crate) struct Confinement {
    pub(crate) capabilities: CapabilitySet,
    pub(crate) no_new_privileges: bool,
    pub(crate) apparmor_profile: Option<String>,
    pub(crate) oom_score: i32,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Document {
    terminal: bool,
    user: Value,
    args: Vec<String>,
    env: Vec<String>,
    cwd: String,
    capabilities: Value,
    rlimits: Vec<Value>,
    no_new_privileges: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    apparmor_profile: Option<String>,
    oom_score_adj: i32,
}

impl Document {
    pub(crate) fn new(process: &Process, confinement: Confinement) -> Result<Self, ConfigError> {
        check_args(&process.args)?;
        let cwd = process.working_dir.as_deref().unwrap_or("/");
        check_absolute("working directory", cwd)?;
        let user = &process.user;
        let home = user.home.as_deref().unwrap_or("/");
        let defaults = [("PATH", DEFAULT_PATH), ("HOME", home)];
        let mut env = process.env.clone();
        // runc takes an empty `HOME` for none, and crun does not.
        if env.iter().rfind(|(name, _)| name == "HOME").is_some_and(|(_, value)| value.is_empty()) {
            env.retain(|(name, _)| name != "HOME");
        }
        let names = confinement.capabilities.names();
        Ok(Self {
            terminal: process.terminal,
            user: user_document(user)?,
            args: process.args.clone(),
            env: environment(defaults.into_iter(), &env, process.terminal)?,
            cwd: cwd.to_owned(),
            // The inheritable and ambient sets stay empty, so that a user other than root loses its
            // capabilities when it executes the program.
            capabilities: json!({ "bounding": names, "permitted": names, "effective": names }),
            rlimits: rlimits(&process.ulimits)?,
            no_new_privileges: confinement.no_new_privileges,
            apparmor_profile: confinement.apparmor_profile,
            oom_score_adj: confinement.oom_score,
        })
    }

    pub(crate) fn exec(&self, exec: &Exec) -> Result<ExecProcess, ConfigError> {
        check_args(&exec.args)?;
        let inherited = self.env.iter().filter_map(|variable| variable.split_once('='));
        let env = environment(inherited, &exec.env, exec.terminal)?;
        let user = exec.user.as_ref().map_or_else(|| Ok(self.user.clone()), user_document)?;
        let cwd = exec.working_dir.as_ref().unwrap_or(&self.cwd).clone();
        check_absolute("working directory", &cwd)?;
        Ok(ExecProcess(Self { terminal: exec.terminal, args: exec.args.clone(), env, user, cwd, ..self.clone() }))
    }
}

fn user_document(user: &User) -> Result<Value, ConfigError> {
    if !user.has_valid_ids() {
        let ids = format!("{}:{} {:?}", user.uid, user.gid, user.groups);
        return Err(ConfigError::invalid("user", &ids, "IDs must be at most 2147483647"));
    }
    Ok(json!({ "uid": user.uid, "gid": user.gid, "additionalGids": user.groups, "umask": UMASK }))
}

fn check_args(args: &[String]) -> Result<(), ConfigError> {
    let Some(program) = args.first().filter(|program| !program.is_empty()) else {
        return Err(ConfigError::NoCommand);
    };
    if args.iter().any(|argument| argument.contains('\0')) {
        return Err(ConfigError::invalid("command", program, "its arguments must not contain NUL"));
    }
    Ok(())
}

/// Returns each variable once, because programs disagree on which duplicate counts.
fn environment<'a>(
    base: impl Iterator<Item = (&'a str, &'a str)>,
    overrides: &'a [(String, String)],
    has_terminal: bool,
) -> Result<Vec<String>, ConfigError> {
    let mut variables: BTreeMap<&str, &str> = base.collect();
    variables.extend(overrides.iter().map(|(name, value)| (name.as_str(), value.as_str())));
    if has_terminal {
        variables.entry("TERM").or_insert(DEFAULT_TERM);
    }
    let mut entries = Vec::new();
    for (name, value) in variables {
        if name.is_empty() || name.contains(['=', '\0']) {
            return Err(ConfigError::invalid("environment variable", name, "needs a name without `=` or NUL"));
        }
        check_variable_value(name, value)?;
        entries.push(format!("{name}={value}"));
    }
    Ok(entries)
}

/// Checks the value of an environment variable. It may be from a Secret, and runc's own error would
/// repeat it in the pod's status and events.
///
/// # Errors
/// Fails if the value contains NUL. The error names only the variable.
pub fn check_variable_value(name: &str, value: &str) -> Result<(), ConfigError> {
    if value.contains('\0') {
        return Err(ConfigError::invalid("environment variable", name, "its value must not contain NUL"));
    }
    Ok(())
}

fn rlimits(ulimits: &BTreeMap<String, Ulimit>) -> Result<Vec<Value>, ConfigError> {
    let mut documents = Vec::new();
    for (name, limit) in ulimits {
        if !ULIMITS.contains(&name.as_str()) {
            return Err(ConfigError::invalid("ulimit", name, "must be a resource of getrlimit(2), such as `nofile`"));
        }
        if limit.soft > limit.hard {
            return Err(ConfigError::invalid("ulimit", name, "the soft limit must not exceed the hard limit"));
        }
        let resource = format!("RLIMIT_{}", name.to_ascii_uppercase());
        documents.push(json!({ "type": resource, "soft": limit.soft, "hard": limit.hard }));
    }
    Ok(documents)
}
