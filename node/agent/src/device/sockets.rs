//! The sockets of the device manager in the kubelet directory, and the `Registration` service.
//!
//! A plugin learns that it must register again either from the creation of the registration socket
//! or from the removal of its own, so a starting agent does both.

use std::{
    io,
    os::unix::fs::FileTypeExt as _,
    path::{Component, Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use quorate_fs::if_exists;
use quorate_plugins::{
    device_plugin::{REGISTER, RegisterRequest},
    grpc::{self, Code, Reply, Service, Status},
};
use quorate_task::Pass;
use tokio::{fs, net::UnixListener, time::sleep};

use super::{
    pod_resources::PodResourcesLister,
    registry::{DeviceManager, PLUGIN_DIRECTORY},
    session::RegistrationError,
};

/// The name of both sockets.
const SOCKET_NAME: &str = "kubelet.sock";
/// The directory of the pod resources socket, in the kubelet directory.
const POD_RESOURCES_DIRECTORY: &str = "pod-resources";
/// Interval at which a missing socket is created again.
const REPAIR_INTERVAL: Duration = Duration::from_secs(10);

impl DeviceManager {
    /// Serves both sockets, and never returns.
    pub(super) async fn serve_sockets(self: Arc<Self>, kubelet_dir: &Path, pass: &Pass) {
        let plugins = kubelet_dir.join(PLUGIN_DIRECTORY);
        // This comes first, or it could remove the socket of a plugin that has just registered.
        if let Err(error) = remove_plugin_sockets(&plugins).await {
            pass.failed(format!("failed to remove the sockets in {}: {error}", plugins.display()));
        }
        let registration = Arc::new(Registration { manager: Arc::clone(&self), directory: plugins.clone() });
        let lister = Arc::new(PodResourcesLister { manager: self });
        let pod_resources = kubelet_dir.join(POD_RESOURCES_DIRECTORY);
        let registration = Box::pin(serve(&plugins, registration, pass));
        let lister = Box::pin(serve(&pod_resources, lister, pass));
        tokio::join!(registration, lister);
    }
}

async fn remove_plugin_sockets(directory: &Path) -> io::Result<()> {
    fs::create_dir_all(directory).await?;
    let mut entries = fs::read_dir(directory).await?;
    while let Some(entry) = entries.next_entry().await? {
        if entry.file_name() == SOCKET_NAME || !entry.file_type().await?.is_socket() {
            continue;
        }
        if_exists(fs::remove_file(entry.path()).await)?;
    }
    Ok(())
}

/// Serves the socket in a directory, and creates it again if it is removed. Never returns.
async fn serve(directory: &Path, service: Arc<dyn Service>, pass: &Pass) {
    let socket = directory.join(SOCKET_NAME);
    loop {
        match listen(directory, &socket).await {
            Ok(listener) => {
                pass.succeeded();
                tokio::select! {
                    _ = grpc::serve(listener, Arc::clone(&service)) => {}
                    () = until_removed(&socket) => {}
                }
            }
            Err(error) => {
                pass.failed(format!("failed to listen on {}: {error}", socket.display()));
                sleep(REPAIR_INTERVAL).await;
            }
        }
    }
}

async fn listen(directory: &Path, socket: &Path) -> io::Result<UnixListener> {
    fs::create_dir_all(directory).await?;
    grpc::bind(socket)
}

async fn until_removed(socket: &Path) {
    while fs::symlink_metadata(socket).await.is_ok() {
        sleep(REPAIR_INTERVAL).await;
    }
}

/// The `Registration` service.
struct Registration {
    manager: Arc<DeviceManager>,
    /// The directory of the plugins' sockets.
    directory: PathBuf,
}

impl Registration {
    fn register(&self, request: RegisterRequest) -> Result<(), RegistrationError> {
        let name = Path::new(&request.endpoint);
        let is_inside = name.components().all(|part| matches!(part, Component::Normal(_) | Component::CurDir));
        if !is_inside || name.file_name().is_none() {
            return Err(RegistrationError::Endpoint(request.endpoint));
        }
        let endpoint = self.directory.join(name);
        self.manager.add_plugin(&request.resource_name, &[request.version], &endpoint, &endpoint)
    }
}

#[async_trait]
impl Service for Registration {
    async fn call(&self, method: &str, request: Bytes) -> Result<Reply, Status> {
        if method != REGISTER {
            return Err(Status::new(Code::Unimplemented, format!("this socket serves only {REGISTER}")));
        }
        self.register(grpc::decode(request)?).map_err(|error| {
            tracing::warn!(%error, "refused the registration of a device plugin");
            Status::new(Code::InvalidArgument, error.to_string())
        })?;
        Ok(grpc::reply(&()))
    }
}
