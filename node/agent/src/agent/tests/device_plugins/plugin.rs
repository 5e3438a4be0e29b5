//! A device plugin that runs in the test's process.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use parking_lot::Mutex;
use quorate_plugins::{
    device_plugin::{
        self as api, AllocateRequest, AllocateResponse, ContainerAllocateResponse, Device, DeviceIds,
        DevicePluginOptions, ListAndWatchResponse, PreferredAllocationRequest, PreferredAllocationResponse,
        RegisterRequest,
    },
    grpc::{self, Client, Code, Reply, Service, Status},
};
use tokio::sync::watch;
use tokio_util::{
    sync::{CancellationToken, DropGuard},
    task::TaskTracker,
};

pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The name of the plugin's socket.
const ENDPOINT: &str = "test.sock";

/// How the plugin answers `Allocate`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    Works,
    Hangs,
    Fails,
}

/// A plugin that prefers its last devices, and names the allocated ones in the variable `DEVICES`.
pub(super) struct TestPlugin {
    resource: &'static str,
    devices: watch::Sender<Vec<Device>>,
    pub(super) mode: watch::Sender<Mode>,
    /// The calls of `Allocate` and `PreStartContainer`, with their devices.
    calls: Mutex<Vec<String>>,
}

impl TestPlugin {
    pub(super) fn new(resource: &'static str, ids: &[&str]) -> Arc<Self> {
        let device = |id: &&str| Device { id: (*id).to_owned(), health: api::HEALTHY.to_owned(), topology: None };
        Arc::new(Self {
            resource,
            devices: watch::Sender::new(ids.iter().map(device).collect()),
            mode: watch::Sender::new(Mode::Works),
            calls: Mutex::default(),
        })
    }

    pub(super) fn socket(kubelet_dir: &Path) -> PathBuf {
        kubelet_dir.join("device-plugins").join(ENDPOINT)
    }

    /// Serves and registers. The plugin stops when the guard is dropped.
    pub(super) async fn start(self: &Arc<Self>, kubelet_dir: &Path) -> DropGuard {
        // The agent removes the plugins' sockets before it listens.
        let refusal = register(kubelet_dir, RegisterRequest::default()).await.unwrap_err();
        assert_eq!(refusal.code, Code::InvalidArgument);
        let listener = grpc::bind(&Self::socket(kubelet_dir)).unwrap();
        let service: Arc<dyn Service> = Arc::<Self>::clone(self);
        let stop = CancellationToken::new();
        TaskTracker::new().spawn(stop.clone().run_until_cancelled_owned(grpc::serve(listener, service)));
        register(kubelet_dir, request(api::VERSION, ENDPOINT, self.resource)).await.unwrap();
        stop.drop_guard()
    }

    pub(super) fn set_health(&self, id: &str, health: &str) {
        self.devices.send_modify(|devices| {
            devices.iter_mut().find(|device| device.id == id).unwrap().health = health.to_owned();
        });
    }

    /// Returns the calls since the last time.
    pub(super) fn take_calls(&self) -> Vec<String> {
        std::mem::take(&mut *self.calls.lock())
    }

    fn list_and_watch(&self) -> Reply {
        let mut lists = self.devices.subscribe();
        lists.mark_changed();
        let replies = stream::unfold(lists, |mut lists| async move {
            lists.changed().await.ok()?;
            let devices = lists.borrow_and_update().clone();
            Some((Ok::<Bytes, Status>(grpc::encode(&ListAndWatchResponse { devices })), lists))
        });
        replies.boxed()
    }

    async fn allocate(&self, request: AllocateRequest) -> Result<Reply, Status> {
        let ids = request.container_requests[0].ids.join(",");
        self.calls.lock().push(format!("Allocate {ids}"));
        let mut modes = self.mode.subscribe();
        let mode = *modes.wait_for(|mode| *mode != Mode::Hangs).await.unwrap();
        if mode == Mode::Fails {
            return Err(Status::new(Code::Internal, "the firmware is missing"));
        }
        let envs = [("DEVICES".to_owned(), ids)].into();
        let container_responses = vec![ContainerAllocateResponse { envs, ..ContainerAllocateResponse::default() }];
        Ok(grpc::reply(&AllocateResponse { container_responses }))
    }
}

#[async_trait]
impl Service for TestPlugin {
    async fn call(&self, method: &str, request: Bytes) -> Result<Reply, Status> {
        match method {
            api::GET_OPTIONS => {
                let options =
                    DevicePluginOptions { pre_start_required: true, get_preferred_allocation_available: true };
                Ok(grpc::reply(&options))
            }
            api::LIST_AND_WATCH => Ok(self.list_and_watch()),
            api::GET_PREFERRED_ALLOCATION => {
                let request: PreferredAllocationRequest = grpc::decode(request)?;
                let options = &request.container_requests[0];
                let count = usize::try_from(options.allocation_size).unwrap();
                let ids = options.available_device_ids.iter().rev().take(count).cloned().collect();
                Ok(grpc::reply(&PreferredAllocationResponse { container_responses: vec![DeviceIds { ids }] }))
            }
            api::ALLOCATE => {
                let request: AllocateRequest = grpc::decode(request)?;
                self.allocate(request).await
            }
            api::PRE_START_CONTAINER => {
                let request: DeviceIds = grpc::decode(request)?;
                self.calls.lock().push(format!("PreStartContainer {}", request.ids.join(",")));
                Ok(grpc::reply(&()))
            }
            _ => Err(Status::new(Code::Unimplemented, method)),
        }
    }
}

pub(super) fn request(version: &str, endpoint: &str, resource: &str) -> RegisterRequest {
    RegisterRequest { version: version.to_owned(), endpoint: endpoint.to_owned(), resource_name: resource.to_owned() }
}

/// Calls `Register` as soon as the agent listens.
pub(super) async fn register(kubelet_dir: &Path, request: RegisterRequest) -> Result<(), Status> {
    let client = Client::new(kubelet_dir.join("device-plugins/kubelet.sock"));
    let started = tokio::time::Instant::now();
    loop {
        match client.call::<_, ()>(api::REGISTER, &request, CALL_TIMEOUT).await {
            Err(status) if status.code == Code::Unavailable && started.elapsed() < CALL_TIMEOUT => {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            answered => return answered,
        }
    }
}
