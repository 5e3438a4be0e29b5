//! The volumes that the local Docker Engine has for a project, found through the `docker` program.

use std::{collections::BTreeSet, path::Path, process::ExitStatus, time::Duration};

use quorate_client::error::CliError;
use quorate_compose::{ClaimMount, ClaimOrigin, Project};
use quorate_process::{Program, ProgramError};
use quorate_proto::error::{ApiError, Reason};
use serde_json::Value;
use tokio::time::timeout;

/// Timeout for a `docker` command other than the copy.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(120);

/// Timeout for looking at an engine that the user has not asked to use.
const OPTIONAL_TIMEOUT: Duration = Duration::from_secs(5);

/// The engine's volumes, and the containers of one project.
#[derive(Debug)]
pub struct EngineVolumes {
    names: BTreeSet<String>,
    /// The output of `docker container inspect`, ordered by name, so that the first replica is first.
    containers: Vec<Value>,
}

impl EngineVolumes {
    /// `names` has one volume on each line.
    #[must_use]
    pub fn new(names: &str, mut containers: Vec<Value>) -> Self {
        containers.sort_by(|left, right| left["Name"].as_str().cmp(&right["Name"].as_str()));
        Self { names: names.lines().map(str::to_owned).collect(), containers }
    }

    /// Queries the engine. `project` is the name in Docker Compose's labels.
    pub async fn observe(project: &str) -> Result<Self, ApiError> {
        let names = docker(&["volume", "ls", "--quiet"]).await?;
        let filter = format!("--filter=label=com.docker.compose.project={project}");
        let ids = docker(&["ps", "--all", "--quiet", &filter]).await?;
        if ids.trim().is_empty() {
            return Ok(Self::new(&names, Vec::new()));
        }
        let mut arguments = vec!["container", "inspect"];
        arguments.extend(ids.lines());
        let containers = serde_json::from_str(&docker(&arguments).await?)
            .map_err(|error| engine_error(&format!("`docker container inspect` printed invalid JSON: {error}")))?;
        Ok(Self::new(&names, containers))
    }

    /// Like [`Self::observe`], for a machine that need not have Docker, or a user who may not use it.
    pub async fn observe_if_present(project: &str) -> Option<Self> {
        timeout(OPTIONAL_TIMEOUT, Self::observe(project)).await.ok()?.ok()
    }

    /// Returns the volume that Docker Compose uses for a mount.
    #[must_use]
    pub fn volume_for(&self, mount: &ClaimMount) -> Option<&str> {
        match &mount.origin {
            ClaimOrigin::Named { engine_name, .. } | ClaimOrigin::External { engine_name } => {
                self.names.get(engine_name).map(String::as_str)
            }
            ClaimOrigin::Anonymous { service } => self.anonymous_volume(service, Path::new(&mount.path)),
            ClaimOrigin::Nfs | ClaimOrigin::Bind { .. } => None,
        }
    }

    /// Only its container tells to which service an anonymous volume belongs.
    fn anonymous_volume(&self, service: &str, path: &Path) -> Option<&str> {
        let replicas = self.containers.iter().filter(|container| {
            let labels = &container["Config"]["Labels"];
            labels["com.docker.compose.service"] == service && labels["com.docker.compose.oneoff"] != "True"
        });
        let mut mounts = replicas.filter_map(|container| container["Mounts"].as_array()).flatten();
        let mount =
            mounts.find(|it| it["Type"] == "volume" && it["Destination"].as_str().map(Path::new) == Some(path))?;
        mount["Name"].as_str()
    }
}

/// Fails if the local Docker Engine has a volume for a claim of the selected services that does not exist yet.
pub async fn refuse_takeover(project: &Project, has_claim: impl Fn(&str) -> bool) -> Result<(), CliError> {
    let mounts = project.services.iter().filter(|service| service.is_selected).flat_map(|service| &service.claims);
    let new: Vec<_> = mounts.filter(|mount| !has_claim(&mount.claim)).collect();
    if new.is_empty() {
        return Ok(());
    }
    let Some(engine) = EngineVolumes::observe_if_present(&project.engine_name).await else { return Ok(()) };
    let volumes: BTreeSet<&str> = new.into_iter().filter_map(|mount| engine.volume_for(mount)).collect();
    if volumes.is_empty() {
        return Ok(());
    }
    let because =
        format!("it would start without the data in Docker's volumes: {}", Vec::from_iter(volumes).join(", "));
    let error = ApiError::new(Reason::Conflict, format!("failed to deploy project {}", project.id.name), because);
    let hint = "run `quorate compose up --import-volumes` to copy that data, or `--no-import-volumes` to start empty";
    Err(error.hint(hint).into())
}

/// Prepares a call of `docker`, which may prompt for the login to a remote engine.
pub fn command(arguments: &[&str]) -> Program {
    Program::new("docker").args(arguments).share_process_group()
}

/// Runs `docker` and returns its output.
pub async fn docker(arguments: &[&str]) -> Result<String, ApiError> {
    let verb = arguments.first().copied().unwrap_or_default();
    match command(arguments).timeout(COMMAND_TIMEOUT).run().await {
        Ok(exit) => Ok(exit.stdout),
        Err(ProgramError::Failed { status, stderr, .. }) => Err(exit_error(verb, status, &stderr)),
        Err(ProgramError::Timeout { seconds, .. }) => {
            Err(engine_error(&format!("`docker {verb}` did not end within {seconds} seconds")))
        }
        Err(error) => Err(engine_error(&format!("failed to run `docker`: {}", error.into_cause()))),
    }
}

/// Describes a call of `docker` that has failed.
#[must_use]
pub fn exit_error(verb: &str, status: ExitStatus, stderr: &str) -> ApiError {
    engine_error(&format!("`docker {verb}` failed with {status}: {}", stderr.trim()))
}

/// Describes why the volumes cannot be read.
#[must_use]
pub fn engine_error(cause: &str) -> ApiError {
    ApiError::new(Reason::BadRequest, "failed to read the volumes of the local Docker Engine", cause)
        .hint("run the command where `docker volume ls` lists the project's volumes")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn anonymous_volume_is_that_of_the_first_replica() {
        let container = |name: &str, service: &str, one_off: &str| {
            let labels = json!({"com.docker.compose.service": service, "com.docker.compose.oneoff": one_off});
            let mounts = json!([
                {"Type": "bind", "Destination": "/etc/db"},
                {"Type": "volume", "Destination": "/data/", "Name": format!("of-{name}")},
            ]);
            json!({"Name": name, "Config": {"Labels": labels}, "Mounts": mounts})
        };
        let containers = vec![
            container("db-2", "my_db", "False"),
            container("db-1", "my_db", "False"),
            container("a-run", "my_db", "True"),
            container("app-1", "app", "False"),
        ];
        let engine = EngineVolumes::new("", containers);
        assert_eq!(engine.anonymous_volume("my_db", Path::new("/data")), Some("of-db-1"));
        assert_eq!(engine.anonymous_volume("my_db", Path::new("/etc/db")), None);
        assert_eq!(engine.anonymous_volume("web", Path::new("/data")), None);
    }
}
