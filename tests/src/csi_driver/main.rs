//! The CSI node driver of the host tests. It runs as a privileged DaemonSet, and registers itself.
//!
//! ```text
//! csi-test-driver NAME NODE STORAGE
//! ```
//!
//! The program does not use this crate's library, which would link the whole daemon into its image.

mod node;
mod registrar;

use std::{
    env, fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use quorate_plugins::{grpc, registration::CSI_PLUGIN};

use self::{node::NodeService, registrar::Registrar};

/// The driver's pod mounts these directories at the paths that they have on the host.
const PLUGINS: &str = "/var/lib/kubelet/plugins";
const REGISTRY: &str = "/var/lib/kubelet/plugins_registry";

fn main() -> io::Result<()> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let Ok([name, node, storage]) = <[String; 3]>::try_from(arguments) else {
        return Err(io::Error::other("usage: csi-test-driver NAME NODE STORAGE"));
    };
    let service = NodeService { name, node, storage: PathBuf::from(storage) };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(Box::pin(serve(service)))
}

async fn serve(service: NodeService) -> io::Result<()> {
    let name = service.name.clone();
    let directory = Path::new(PLUGINS).join(&name);
    fs::create_dir_all(&directory)?;
    let endpoint = directory.join("csi.sock");
    // The node calls the driver as soon as it sees the registration socket, so that comes second.
    let node_listener = grpc::bind(&endpoint)?;
    let registration_listener = grpc::bind(&Path::new(REGISTRY).join(format!("{name}-reg.sock")))?;
    let registrar = Registrar { plugin_type: CSI_PLUGIN, version: "1.0.0".to_owned(), name, endpoint };
    tokio::select! {
        never = grpc::serve(node_listener, Arc::new(service)) => match never {},
        never = grpc::serve(registration_listener, Arc::new(registrar)) => match never {},
    }
}
