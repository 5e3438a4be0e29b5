//! Protection of a project's host paths and ports from the containers of this machine's Docker Engine.
//!
//! Two instances of a database corrupt their files, and a lock file does not work across containers. A stopped
//! container is a danger too, because its restart policy can bring it back when the engine starts.
//!
//! Invariant: no container is stopped or removed, so the user can return to Docker.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use quorate_client::{error::CliError, session::Session};
use quorate_commands::compose_state::docker_volumes::docker;
use quorate_compose::{Project, dns_label};
use quorate_objects::{
    accessors::PodSpec,
    host_paths::{WrittenPath, share_data, written_paths},
};
use quorate_proto::error::{ApiError, Reason};
use serde::Deserialize;
use serde_json::{Map, Value};
use tokio::time::timeout;

use crate::prepare::selected;

/// Timeout for listing the containers of an engine that the user has not asked to use.
const LIST_TIMEOUT: Duration = Duration::from_secs(15);

/// The socket whose presence tells an engine that cannot be queried from a machine without Docker.
const DEFAULT_SOCKET: &str = "/var/run/docker.sock";

/// The output of `docker container inspect`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Container {
    id: String,
    name: String,
    state: State,
    config: Config,
    host_config: HostConfig,
    mounts: Vec<Mount>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct State {
    running: bool,
    exit_code: i64,
    /// The reason why the last start failed, or empty.
    error: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Config {
    labels: Option<BTreeMap<String, String>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct HostConfig {
    network_mode: String,
    port_bindings: Option<Map<String, Value>>,
    restart_policy: RestartPolicy,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct RestartPolicy {
    name: String,
    maximum_retry_count: u32,
}

#[derive(Deserialize)]
struct Mount {
    #[serde(rename = "Source")]
    source: PathBuf,
    #[serde(rename = "RW")]
    is_writable: bool,
}

impl Container {
    fn name(&self) -> &str {
        self.name.trim_start_matches('/')
    }

    /// Returns the container's service as a DNS label, if it is a replica in that project of Docker Compose.
    fn service_in(&self, project: &str) -> Option<String> {
        let label = |name: &str| self.config.labels.as_ref()?.get(&format!("com.docker.compose.{name}"));
        // Any container inherits the other labels from an image that Docker Compose has built.
        let is_replica = label("oneoff")? == "False" && label("project")? == project;
        label("service").filter(|_| is_replica).map(|service| dns_label(service))
    }

    /// Returns the value of `--restart`, if that starts this stopped container together with the engine.
    fn returning_policy(&self) -> Option<String> {
        let RestartPolicy { name, maximum_retry_count } = &self.host_config.restart_policy;
        let returns = match name.as_str() {
            "always" => true,
            // `docker stop` leaves a nonzero exit code too, unless the program handles the signal.
            "on-failure" => self.state.exit_code != 0,
            // A container with an error has failed to start, so nobody has stopped it.
            "unless-stopped" => !self.state.error.is_empty(),
            _ => false,
        };
        returns.then(|| if *maximum_retry_count == 0 { name.clone() } else { format!("{name}:{maximum_retry_count}") })
    }

    fn takes_ports(&self) -> bool {
        let HostConfig { network_mode, port_bindings, .. } = &self.host_config;
        network_mode == "host" || port_bindings.as_ref().is_some_and(|ports| !ports.is_empty())
    }
}

/// What a container of Docker has to do with the project.
#[derive(Debug, PartialEq, Eq)]
enum Conflict<'a> {
    /// It runs the same service on the same data.
    SameService(&'a WrittenPath),
    /// It runs something else, which may share the directory on purpose.
    OtherWriter(&'a WrittenPath),
    /// It is stopped, and `policy` would start it again. `harm` completes "it would".
    Returns { policy: String, harm: String },
}

/// Keeps Docker's stopped containers from returning to the data and the ports of the selected services. `listed`
/// is the result of [`list_containers`].
///
/// # Errors
/// Fails if Docker still runs one of these services on the same data, or a restart policy cannot be changed.
pub(crate) async fn prepare(
    session: &mut Session<'_>,
    project: &Project,
    local_node: &str,
    listed: Result<Vec<Container>, ApiError>,
) -> Result<(), CliError> {
    let mut paths = Vec::new();
    for service in selected(project) {
        if service.storage.node.as_deref().is_none_or(|node| node == local_node) {
            paths.extend(written_paths(PodSpec::new(&service.workload.object["spec"]["template"]["spec"])));
        }
    }
    let containers = match listed {
        Ok(containers) => containers,
        Err(_) if paths.is_empty() || !Path::new(DEFAULT_SOCKET).exists() => return Ok(()),
        Err(error) => {
            let risk = "one that uses the project's directories may return after a reboot";
            writeln!(session.console.err, "warning: Docker's containers are unknown, so {risk}: {}", error.because)?;
            return Ok(());
        }
    };

    let (mut errors, mut returning) = (Vec::new(), Vec::new());
    for container in &containers {
        let name = container.name();
        match find_conflict(container, &project.engine_name, &paths) {
            Some(Conflict::SameService(own)) => {
                let what = format!("failed to start service {}", own.container);
                let because = format!("{} is in use by Docker: {name}", own.path.display());
                errors.push(ApiError::new(Reason::Conflict, what, because).hint("run `docker compose stop` first"));
            }
            Some(Conflict::OtherWriter(own)) => writeln!(
                session.console.err,
                "warning: Docker's container {name} is running, and can write to {}, which service {} uses",
                own.path.display(),
                own.container
            )?,
            Some(Conflict::Returns { policy, harm }) => returning.push((container, policy, harm)),
            None => {}
        }
    }
    CliError::if_any(errors)?;

    for (container, policy, harm) in returning {
        let name = container.name();
        let danger = format!("it would return when Docker starts, and {harm}");
        docker(&["update", "--restart=no", &container.id]).await.map_err(|error| {
            let what = format!("failed to turn off the restart policy of Docker's container {name}");
            ApiError::new(Reason::Conflict, what, format!("{}; {danger}", error.because))
                .hint(format!("run `docker update --restart=no {name}`, or remove the container"))
        })?;
        writeln!(
            session.console.err,
            "Turned off the restart policy of Docker's stopped container {name}, because {danger} (to undo: `docker \
             update --restart={policy} {name}`)"
        )?;
    }
    Ok(())
}

/// Returns how a container conflicts with a project, if it does. `project` is the name in Docker Compose's labels.
fn find_conflict<'a>(container: &Container, project: &str, paths: &'a [WrittenPath]) -> Option<Conflict<'a>> {
    let writable = container.mounts.iter().filter(|mount| mount.is_writable);
    let sources: Vec<PathBuf> = writable.map(|mount| resolve(&mount.source)).collect();
    let is_shared = |own: &&WrittenPath| sources.iter().any(|source| share_data(source, &resolve(&own.path)));
    let shared: Vec<&WrittenPath> = paths.iter().filter(is_shared).collect();
    let service = container.service_in(project);
    if container.state.running {
        let of_same_service = shared.iter().copied().find(|own| service.as_ref() == Some(&own.container));
        return of_same_service.map(Conflict::SameService).or(shared.first().copied().map(Conflict::OtherWriter));
    }
    let harm = match shared.first() {
        Some(own) => format!("write to {}", own.path.display()),
        None if service.is_some() && container.takes_ports() => "take the project's ports".to_owned(),
        None => return None,
    };
    Some(Conflict::Returns { policy: container.returning_policy()?, harm })
}

/// Resolves the symbolic links in the part of a path that exists and that the user may read.
pub(crate) fn resolve(path: &Path) -> PathBuf {
    let resolve_from = |parent: &Path| Some(fs::canonicalize(parent).ok()?.join(path.strip_prefix(parent).ok()?));
    path.ancestors().find_map(resolve_from).unwrap_or_else(|| path.to_owned())
}

/// Returns the containers of this machine's engine that belong to no pod.
pub(crate) async fn list_containers() -> Result<Vec<Container>, ApiError> {
    let listed = timeout(LIST_TIMEOUT, query_containers()).await;
    listed.unwrap_or_else(|_| Err(list_error("the engine is not responding")))
}

async fn query_containers() -> Result<Vec<Container>, ApiError> {
    // Podman has no contexts.
    if let Ok(host) = docker(&["context", "inspect", "--format={{.Endpoints.docker.Host}}"]).await
        && !host.starts_with("unix://")
    {
        return Err(list_error(&format!("`docker` uses the engine at {}", host.trim())));
    }
    let lines = docker(&["ps", "--all", r#"--format={{.ID}} {{.Label "quorate.io/cluster"}}"#]).await?;
    let ids: Vec<&str> = lines.lines().map(str::trim).filter(|line| !line.is_empty() && !line.contains(' ')).collect();
    if ids.is_empty() {
        return Ok(Vec::new());
    }
    let output = docker(&[["container", "inspect"].as_slice(), ids.as_slice()].concat()).await?;
    serde_json::from_str(&output)
        .map_err(|error| list_error(&format!("`docker container inspect` printed unexpected JSON: {error}")))
}

fn list_error(because: &str) -> ApiError {
    ApiError::new(Reason::Unavailable, "failed to list the containers of the local Docker Engine", because)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use serde_json::json;

    use super::*;

    /// Returns a stopped replica of service `my_db` in project `shop`, with `restart: always`.
    fn replica(source: &Path) -> Container {
        let inspected = json!({
            "Id": "1f",
            "Name": "/shop-my_db-1",
            "State": {"Running": false, "ExitCode": 0, "Error": ""},
            "Config": {"Labels": {
                "com.docker.compose.oneoff": "False",
                "com.docker.compose.project": "shop",
                "com.docker.compose.service": "my_db",
            }},
            "HostConfig": {
                "NetworkMode": "shop_default",
                "PortBindings": null,
                "RestartPolicy": {"Name": "always", "MaximumRetryCount": 0},
            },
            "Mounts": [{"Type": "bind", "Source": source, "RW": true}],
        });
        serde_json::from_value(inspected).unwrap()
    }

    fn written(path: &Path) -> [WrittenPath; 1] {
        [WrittenPath { container: "my-db".to_owned(), path: path.to_owned() }]
    }

    #[test]
    fn stopped_container_of_any_project_is_found_through_parents_children_and_links() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        fs::create_dir(root.join("data")).unwrap();
        symlink(root.join("data"), root.join("link")).unwrap();
        let paths = written(&root.join("data"));
        for (source, expected) in
            [("data", true), ("", true), ("link", true), ("link/missing", true), ("database", false), ("/", false)]
        {
            let mut container = replica(&root.join(source));
            assert_eq!(find_conflict(&container, "other", &paths).is_some(), expected, "{source}");
            container.mounts[0].is_writable = false;
            assert_eq!(find_conflict(&container, "other", &paths), None, "{source}");
        }
    }

    #[test]
    fn running_container_is_refused_only_if_it_is_the_same_service() {
        let paths = written(Path::new("/srv/shop/data"));
        let mut container = replica(&paths[0].path);
        container.state.running = true;
        assert_eq!(find_conflict(&container, "shop", &paths), Some(Conflict::SameService(&paths[0])));
        assert_eq!(find_conflict(&container, "other", &paths), Some(Conflict::OtherWriter(&paths[0])));
    }

    #[test]
    fn ports_of_the_project_are_protected_from_policies_that_outlast_a_stop() {
        let mut container = replica(Path::new("/srv/other"));
        assert_eq!(find_conflict(&container, "shop", &[]), None);
        container.host_config.port_bindings = json!({"80/tcp": [{"HostPort": "8080"}]}).as_object().cloned();
        assert_eq!(find_conflict(&container, "other", &[]), None);
        for (name, maximum_retry_count, exit_code, expected) in [
            ("always", 0, 0, Some("always")),
            ("on-failure", 3, 137, Some("on-failure:3")),
            ("on-failure", 0, 0, None),
            ("unless-stopped", 0, 137, None),
            ("no", 0, 1, None),
        ] {
            container.host_config.restart_policy = RestartPolicy { name: name.to_owned(), maximum_retry_count };
            container.state.exit_code = exit_code;
            let harm = "take the project's ports".to_owned();
            let expected = expected.map(|policy| Conflict::Returns { policy: policy.to_owned(), harm });
            assert_eq!(find_conflict(&container, "shop", &[]), expected, "{name} {exit_code}");
        }
    }
}
