//! Options that select and configure a node's container runtime.

use std::path::{Component, Path, PathBuf};

use clap::{Args, ValueEnum};
use quorate_options::paths::DEFAULT_RUN_DIR;
use thiserror::Error;

/// Maximum length of a RuntimeClass handler, which is a DNS label.
const MAX_HANDLER_LENGTH: usize = 63;

#[derive(Debug, Clone, Args)]
pub struct RuntimeOptions {
    /// Run containers with `docker`, or with the `native` runtime on crun or runc [default: the node's
    /// current runtime; for a new node, docker if it is installed]
    // Changing the value on an existing node [switches the node](nodes.md#switching-a-node) to the other runtime.
    // Manual: settings/node
    //
    // The variable overrides the setting `runtime`.
    // Manual: settings/variables; name: `QUORATE_RUNTIME`
    #[arg(long, value_name = "RUNTIME", env = "QUORATE_RUNTIME", hide_env = true, hide_possible_values = true)]
    pub runtime: Option<RuntimeName>,
    /// Connect to the Docker Engine at this socket
    // Manual: settings/node
    #[arg(long, value_name = "URL", default_value = "unix:///var/run/docker.sock")]
    pub docker: String,
    /// Start the native runtime's containers with this program [default: crun, or else runc]
    // Give the [program](nodes.md#the-oci-runtime) as a name or an absolute path.
    // Manual: settings/node
    #[arg(long, value_name = "PROGRAM", value_parser = program)]
    pub oci_runtime: Option<PathBuf>,
    /// Give the native runtime this OCI runtime for a RuntimeClass handler; may be repeated
    // An example is `["nvidia=/usr/bin/nvidia-container-runtime"]`.
    // Manual: settings/node
    #[arg(long, value_name = "NAME=PATH", value_parser = handler)]
    pub runtime_handler: Vec<Handler>,
    /// Keep the native runtime's sockets in this directory, which must be on a tmpfs
    #[arg(long, value_name = "DIR", default_value = DEFAULT_RUN_DIR, value_parser = absolute_path, hide = true)]
    pub runtime_dir: PathBuf,
    /// Create the native runtime's cgroups below this one
    #[arg(long, value_name = "PATH", value_parser = cgroup, hide = true)]
    pub cgroup_parent: Option<String>,
}

/// The values of `--runtime`.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum RuntimeName {
    Docker,
    Native,
}

/// The OCI runtime of a RuntimeClass handler.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Handler {
    pub name: String,
    pub program: PathBuf,
}

#[derive(Debug, PartialEq, Eq, Error)]
enum InvalidOption {
    #[error("expected an absolute path")]
    RelativePath,
    #[error("expected the name of a program, or an absolute path")]
    Program,
    #[error("expected NAME=PATH, such as kata=/usr/bin/kata-runtime")]
    Handler,
    #[error("a handler's name has 1 to {MAX_HANDLER_LENGTH} lower-case letters, digits and hyphens")]
    HandlerName,
    #[error("expected a cgroup such as /quorate")]
    Cgroup,
}

fn absolute_path(text: &str) -> Result<PathBuf, InvalidOption> {
    if Path::new(text).is_absolute() { Ok(text.into()) } else { Err(InvalidOption::RelativePath) }
}

fn program(text: &str) -> Result<PathBuf, InvalidOption> {
    let is_name = !text.is_empty() && !text.contains('/');
    if is_name || Path::new(text).is_absolute() { Ok(text.into()) } else { Err(InvalidOption::Program) }
}

fn handler(text: &str) -> Result<Handler, InvalidOption> {
    let (name, path) = text.split_once('=').ok_or(InvalidOption::Handler)?;
    let is_label = name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'));
    if !is_label || !(1..=MAX_HANDLER_LENGTH).contains(&name.len()) {
        return Err(InvalidOption::HandlerName);
    }
    Ok(Handler { name: name.to_owned(), program: absolute_path(path)? })
}

fn cgroup(text: &str) -> Result<String, InvalidOption> {
    let relative = text.strip_prefix('/').filter(|relative| !relative.is_empty()).ok_or(InvalidOption::Cgroup)?;
    let is_plain = Path::new(relative).components().all(|part| matches!(part, Component::Normal(_)));
    if is_plain { Ok(text.to_owned()) } else { Err(InvalidOption::Cgroup) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_that_depend_on_the_working_directory_are_rejected() {
        assert_eq!(handler("kata=/opt/a=b"), Ok(Handler { name: "kata".to_owned(), program: "/opt/a=b".into() }));
        assert_eq!(handler("kata=bin/kata"), Err(InvalidOption::RelativePath));
        assert_eq!(handler("/usr/bin/kata"), Err(InvalidOption::Handler));
        assert_eq!(handler("Kata=/kata"), Err(InvalidOption::HandlerName));
        assert_eq!(["runc", "/opt/runc", "./runc", ""].map(|text| program(text).is_ok()), [true, true, false, false]);
        assert_eq!(
            ["/a/b", "/", "a", "/a/..", "//a"].map(|text| cgroup(text).is_ok()),
            [true, false, false, false, false]
        );
    }
}
