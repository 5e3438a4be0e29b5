//! The contents of the local Docker Engine's volumes, read through the `docker` program.
//!
//! The engine reads the files, so the user needs no access to its directory, and the engine may be
//! rootless or in a virtual machine.
//!
//! Invariant: a volume is only mounted read-only, by a container that never starts.

use std::{io, process::Stdio};

use bytes::Bytes;
use quorate_commands::compose_state::docker_volumes::{command, docker, engine_error, exit_error};
use quorate_compose::dns_label;
use quorate_proto::{error::ApiError, rpc::streaming::MAX_DATA};
use tokio::{io::AsyncReadExt as _, sync::mpsc};

/// Returns the names of the running containers that mount a volume or a directory.
pub(super) async fn running_users(source: &str) -> Result<Vec<String>, ApiError> {
    let names = docker(&["ps", "--format={{.Names}}", &format!("--filter=volume={source}")]).await?;
    Ok(names.lines().map(str::to_owned).collect())
}

/// A container that mounts a volume, and its empty image. The project's own image may have been removed.
pub(super) struct VolumeReader {
    /// The name of both the container and its image.
    name: String,
    /// The path at which the volume is mounted.
    path: String,
}

impl VolumeReader {
    pub(super) async fn create(volume: &str, path: &str) -> Result<Self, ApiError> {
        let name = dns_label(&format!("quorate-import-{volume}"));
        // An interrupted command leaves the container and its image behind.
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
