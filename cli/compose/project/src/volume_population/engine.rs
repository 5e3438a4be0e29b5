//! The volumes of the local Docker Engine, read through the `docker` program.
//!
//! The engine reads the files, so the user needs no access to its directory, and the engine may be
//! rootless or in a virtual machine.
//!
//! Invariant: a volume is only mounted read-only, by a container that never starts.

use std::{
    collections::BTreeSet,
    io,
    path::Path,
    process::{ExitStatus, Stdio},
    time::Duration,
};

use bytes::Bytes;
use quorate_compose::{ClaimMount, ClaimOrigin, dns_label};
use quorate_process::{Program, ProgramError};
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::streaming::MAX_DATA,
};
use serde_json::Value;
use tokio::{io::AsyncReadExt as _, sync::mpsc, time::timeout};

/// Timeout for a `docker` command other than the copy.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(120);

/// Timeout for looking at an engine that the user has not asked to use.
const OPTIONAL_TIMEOUT: Duration = Duration::from_secs(5);

/// The engine's volumes, and the containers of one project.
#[derive(Debug)]
pub(super) struct EngineVolumes {
    names: BTreeSet<String>,
    /// The output of `docker container inspect`, ordered by name, so that the first replica is first.
    containers: Vec<Value>,
}

impl EngineVolumes {
    /// `names` has one volume on each line.
    pub(super) fn new(names: &str, mut containers: Vec<Value>) -> Self {
        containers.sort_by(|left, right| left["Name"].as_str().cmp(&right["Name"].as_str()));
        Self { names: names.lines().map(str::to_owned).collect(), containers }
    }

    /// Queries the engine. `project` is the name in Docker Compose's labels.
    pub(super) async fn observe(project: &str) -> Result<Self, ApiError> {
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
    pub(super) async fn observe_if_present(project: &str) -> Option<Self> {
        timeout(OPTIONAL_TIMEOUT, Self::observe(project)).await.ok()?.ok()
    }

    /// Returns the volume that Docker Compose uses for a mount.
    pub(super) fn volume_for(&self, mount: &ClaimMount) -> Option<&str> {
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

/// Returns the names of the running containers that mount a volume or a directory.
pub(super) async fn running_users(source: &str) -> Result<Vec<String>, ApiError> {
    let names = docker(&["ps", "--format={{.Names}}", &format!("--filter=volume={source}")]).await?;
    Ok(names.lines().map(str::to_owned).collect())
}

/// A container that mounts a volume, and its empty image. The project's own may have been removed.
pub(super) struct VolumeReader {
    /// The name of both.
    name: String,
    /// The path at which the volume is mounted.
    path: String,
}

impl VolumeReader {
    pub(super) async fn create(volume: &str, path: &str) -> Result<Self, ApiError> {
        let name = dns_label(&format!("quorate-import-{volume}"));
        // An interrupted command leaves both behind.
        if !docker(&["ps", "--all", "--quiet", &format!("--filter=name=^/?{name}$")]).await?.trim().is_empty() {
            docker(&["container", "rm", &name]).await?;
        }
        if docker(&["image", "ls", "--quiet", &name]).await?.trim().is_empty() {
            // Stdin is empty, and so is the image.
            docker(&["import", "-", &name]).await?;
        }
        let mount = format!("--mount=type=volume,source={volume},target={path},readonly,volume-nocopy");
        docker(&["create", "--network=none", &format!("--name={name}"), &mount, &name, "none"]).await?;
        Ok(Self { name, path: path.to_owned() })
    }

    /// Sends the volume as a tar archive whose top-level directory is named like its mount.
    pub(super) async fn export(&self, chunks: mpsc::Sender<Bytes>) -> Result<(), ApiError> {
        let source = format!("{}:{}", self.name, self.path);
        let lost = |error: io::Error| engine_error(&format!("failed to run `docker cp`: {error}"));
        let mut child =
            command(&["cp", &source, "-"]).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().map_err(lost)?;
        let mut archive = child.stdout.take().ok_or_else(|| engine_error("`docker cp` has no output"))?;
        let forward = async {
            let mut buffer = vec![0; MAX_DATA];
            loop {
                let length = archive.read(&mut buffer).await?;
                if length == 0 {
                    return Ok::<(), io::Error>(());
                }
                let sent = chunks.send(Bytes::copy_from_slice(&buffer[..length])).await;
                sent.map_err(|_| io::Error::from(io::ErrorKind::BrokenPipe))?;
            }
        };
        let ((), output) = tokio::try_join!(forward, child.wait_with_output()).map_err(lost)?;
        if !output.status.success() {
            return Err(exit_error("cp", output.status, &String::from_utf8_lossy(&output.stderr)));
        }
        Ok(())
    }

    /// Removes the container and its image. The volume stays.
    pub(super) async fn remove(self) -> Result<(), ApiError> {
        docker(&["container", "rm", &self.name]).await?;
        docker(&["image", "rm", &self.name]).await.map(drop)
    }
}

/// Prepares a call of `docker`, which may prompt for the login to a remote engine.
fn command(arguments: &[&str]) -> Program {
    Program::new("docker").args(arguments).share_process_group()
}

/// Runs `docker` and returns its output.
pub(crate) async fn docker(arguments: &[&str]) -> Result<String, ApiError> {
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

fn exit_error(verb: &str, status: ExitStatus, stderr: &str) -> ApiError {
    engine_error(&format!("`docker {verb}` failed with {status}: {}", stderr.trim()))
}

fn engine_error(cause: &str) -> ApiError {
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
