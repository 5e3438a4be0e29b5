//! A CSI driver on a Unix socket that remembers its calls, and hangs or fails on request.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, future,
};

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use quorate_plugins::{
    csi::{
        self,
        node_service_capability::{Rpc, Type},
        volume_usage::Unit,
    },
    grpc::{Code, Reply, Service, Status, decode, reply},
};

use crate::volume::csi::driver::Capability;

#[derive(Clone, Copy)]
pub(super) enum Fault {
    /// The call takes effect, but gets no response.
    Hang,
    /// The call fails without effect.
    Fail(Code),
}

#[derive(Default)]
pub(super) struct DriverState {
    pub(super) capabilities: Vec<Capability>,
    pub(super) faults: BTreeMap<&'static str, Fault>,
    /// The methods in the order of their calls.
    pub(super) calls: Vec<String>,
    /// The paths at which volumes are staged or published.
    pub(super) paths: BTreeSet<String>,
    pub(super) stages: Vec<csi::NodeStageVolumeRequest>,
    pub(super) publishes: Vec<csi::NodePublishVolumeRequest>,
    pub(super) expansions: Vec<csi::NodeExpandVolumeRequest>,
}

#[derive(Default)]
pub(super) struct FakeDriver(Mutex<DriverState>);

impl FakeDriver {
    pub(super) fn state(&self) -> MutexGuard<'_, DriverState> {
        self.0.lock()
    }

    pub(super) fn count(&self, method: &str) -> usize {
        self.state().calls.iter().filter(|called| *called == method).count()
    }

    /// Returns `None` for a call that hangs.
    fn respond(&self, method: &str, request: Bytes) -> Result<Option<Reply>, Status> {
        let mut state = self.state();
        state.calls.push(method.to_owned());
        let fault = state.faults.get(method).copied();
        if let Some(Fault::Fail(code)) = fault {
            return Err(Status::new(code, "injected fault"));
        }
        let response = state.apply(method, request)?;
        Ok(fault.is_none().then_some(response))
    }
}

impl DriverState {
    fn apply(&mut self, method: &str, request: Bytes) -> Result<Reply, Status> {
        match method {
            csi::NODE_GET_INFO => {
                let topology = csi::Topology { segments: BTreeMap::from([("zone".to_owned(), "a".to_owned())]) };
                Ok(reply(&csi::NodeGetInfoResponse {
                    node_id: "storage-n1".to_owned(),
                    max_volumes_per_node: 8,
                    accessible_topology: Some(topology),
                }))
            }
            csi::NODE_GET_CAPABILITIES => {
                let capabilities = self.capabilities.iter().map(|capability| csi::NodeServiceCapability {
                    r#type: Some(Type::Rpc(Rpc { r#type: i32::from(*capability) })),
                });
                Ok(reply(&csi::NodeGetCapabilitiesResponse { capabilities: capabilities.collect() }))
            }
            csi::NODE_STAGE_VOLUME => {
                let request: csi::NodeStageVolumeRequest = decode(request)?;
                self.paths.insert(request.staging_target_path.clone());
                self.stages.push(request);
                Ok(reply(&()))
            }
            csi::NODE_UNSTAGE_VOLUME => {
                let request: csi::NodeUnstageVolumeRequest = decode(request)?;
                self.paths.remove(&request.staging_target_path);
                Ok(reply(&()))
            }
            csi::NODE_PUBLISH_VOLUME => {
                let request: csi::NodePublishVolumeRequest = decode(request)?;
                let staging = &request.staging_target_path;
                if !staging.is_empty() && !self.paths.contains(staging) {
                    return Err(Status::new(Code::FailedPrecondition, "the volume is not staged"));
                }
                fs::create_dir_all(&request.target_path).unwrap();
                self.paths.insert(request.target_path.clone());
                self.publishes.push(request);
                Ok(reply(&()))
            }
            // Like many drivers, this one leaves the target path for the node to remove.
            csi::NODE_UNPUBLISH_VOLUME => {
                let request: csi::NodeUnpublishVolumeRequest = decode(request)?;
                self.paths.remove(&request.target_path);
                Ok(reply(&()))
            }
            csi::NODE_EXPAND_VOLUME => {
                self.expansions.push(decode(request)?);
                Ok(reply(&csi::NodeExpandVolumeResponse::default()))
            }
            csi::NODE_GET_VOLUME_STATS => {
                let usage = csi::VolumeUsage { available: 7, total: 10, used: 3, unit: Unit::Bytes.into() };
                let condition = csi::VolumeCondition { abnormal: true, message: "degraded".to_owned() };
                Ok(reply(&csi::NodeGetVolumeStatsResponse { usage: vec![usage], volume_condition: Some(condition) }))
            }
            _ => Err(Status::new(Code::Unimplemented, method)),
        }
    }
}

#[async_trait]
impl Service for FakeDriver {
    async fn call(&self, method: &str, request: Bytes) -> Result<Reply, Status> {
        if let Some(response) = self.respond(method, request)? {
            return Ok(response);
        }
        future::pending().await
    }
}
