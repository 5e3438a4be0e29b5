//! The DRA driver of the host tests. It runs as a DaemonSet, and registers itself.
//!
//! ```text
//! dra-test-driver NAME
//! ```
//!
//! Preparing a claim writes the CDI spec `/var/run/cdi/CLAIM.json`, whose device sets the variable
//! `CLAIM` to the claim's name. Unpreparing removes the file. The test publishes the ResourceSlices.

#[path = "../csi_driver/registrar.rs"]
mod registrar;

use std::{
    env, fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use async_trait::async_trait;
use bytes::Bytes;
use quorate_plugins::{
    dra::{
        Claim, ClaimsRequest, Device, PREPARE, PrepareResponse, PrepareResult, UNPREPARE, UnprepareResponse,
        UnprepareResult, Version,
    },
    grpc::{self, Code, Reply, Service, Status},
    registration::DRA_PLUGIN,
};
use serde_json::json;

use self::registrar::Registrar;

/// The driver's pod mounts these directories at the paths that they have on the host.
const PLUGINS: &str = "/var/lib/kubelet/plugins";
const REGISTRY: &str = "/var/lib/kubelet/plugins_registry";
const CDI_DIRECTORY: &str = "/var/run/cdi";

const CDI_KIND: &str = "dra.test/claim";

fn main() -> io::Result<()> {
    let Some(name) = env::args().nth(1) else { return Err(io::Error::other("usage: dra-test-driver NAME")) };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(Box::pin(serve(name)))
}

async fn serve(name: String) -> io::Result<()> {
    let directory = Path::new(PLUGINS).join(&name);
    fs::create_dir_all(&directory)?;
    let endpoint = directory.join("dra.sock");
    // The node calls the driver as soon as it sees the registration socket, so that comes second.
    let service_listener = grpc::bind(&endpoint)?;
    let registration_listener = grpc::bind(&Path::new(REGISTRY).join(format!("{name}-reg.sock")))?;
    let registrar = Registrar { plugin_type: DRA_PLUGIN, version: Version::V1.service(), name, endpoint };
    tokio::select! {
        never = grpc::serve(service_listener, Arc::new(DraService)) => match never {},
        never = grpc::serve(registration_listener, Arc::new(registrar)) => match never {},
    }
}

struct DraService;

#[async_trait]
impl Service for DraService {
    async fn call(&self, method: &str, request: Bytes) -> Result<Reply, Status> {
        let request: ClaimsRequest = grpc::decode(request)?;
        let failed = |error: io::Error| Status::new(Code::Internal, error.to_string());
        if method == Version::V1.path(PREPARE) {
            let mut response = PrepareResponse::default();
            for claim in request.claims {
                let devices = vec![prepare(&claim).map_err(failed)?];
                response.claims.insert(claim.uid, PrepareResult { devices, error: String::new() });
            }
            return Ok(grpc::reply(&response));
        }
        if method == Version::V1.path(UNPREPARE) {
            let mut response = UnprepareResponse::default();
            for claim in request.claims {
                unprepare(&claim).map_err(failed)?;
                response.claims.insert(claim.uid, UnprepareResult::default());
            }
            return Ok(grpc::reply(&response));
        }
        Err(Status::new(Code::Unimplemented, method))
    }
}

fn spec_path(claim: &Claim) -> PathBuf {
    Path::new(CDI_DIRECTORY).join(format!("{}.json", claim.name))
}

fn prepare(claim: &Claim) -> io::Result<Device> {
    let device = json!({"name": claim.uid, "containerEdits": {"env": [format!("CLAIM={}", claim.name)]}});
    let spec = json!({"cdiVersion": "0.5.0", "kind": CDI_KIND, "devices": [device]});
    fs::write(spec_path(claim), spec.to_string())?;
    Ok(Device { cdi_device_ids: vec![format!("{CDI_KIND}={}", claim.uid)], ..Device::default() })
}

fn unprepare(claim: &Claim) -> io::Result<()> {
    match fs::remove_file(spec_path(claim)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}
