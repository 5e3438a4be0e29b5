//! The device plugin API, `deviceplugin/v1beta1`: its messages, and a client of a plugin.
//!
//! The node serves the `Registration` service, and each plugin serves `DevicePlugin`.

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use futures_util::stream::BoxStream;

use crate::grpc::{Client, Code, Status};

/// The version that a plugin must support.
pub const VERSION: &str = "v1beta1";
/// The `health` of a device that can be allocated. Any other value means unhealthy.
pub const HEALTHY: &str = "Healthy";

/// The method by which a plugin announces its socket to the node.
pub const REGISTER: &str = "/v1beta1.Registration/Register";
/// The method that returns the optional methods that a plugin implements.
pub const GET_OPTIONS: &str = "/v1beta1.DevicePlugin/GetDevicePluginOptions";
/// The method that streams the complete list of devices whenever it changes.
pub const LIST_AND_WATCH: &str = "/v1beta1.DevicePlugin/ListAndWatch";
/// The method that chooses among the free devices.
pub const GET_PREFERRED_ALLOCATION: &str = "/v1beta1.DevicePlugin/GetPreferredAllocation";
/// The method that returns what a container needs to use its devices.
pub const ALLOCATE: &str = "/v1beta1.DevicePlugin/Allocate";
/// The method that prepares devices before each start of their container.
pub const PRE_START_CONTAINER: &str = "/v1beta1.DevicePlugin/PreStartContainer";

/// Timeout of the calls that only read a plugin's state.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time for `Allocate`, which may reset or program a device.
/// Manual: limits/device-plugins
const ALLOCATE_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout of `PreStartContainer`, as the API defines it.
const PRE_START_TIMEOUT: Duration = Duration::from_secs(30);

/// The request of [`REGISTER`]. Its options are not decoded, because [`GET_OPTIONS`] overrides them.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct RegisterRequest {
    /// The API version of the plugin.
    #[prost(string, tag = "1")]
    pub version: String,
    /// The plugin's socket, relative to the directory of the registration socket.
    #[prost(string, tag = "2")]
    pub endpoint: String,
    /// The extended resource, such as `nvidia.com/gpu`.
    #[prost(string, tag = "3")]
    pub resource_name: String,
}

/// The response of [`GET_OPTIONS`].
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct DevicePluginOptions {
    /// Whether [`PRE_START_CONTAINER`] must be called.
    #[prost(bool, tag = "1")]
    pub pre_start_required: bool,
    /// Whether [`GET_PREFERRED_ALLOCATION`] may be called.
    #[prost(bool, tag = "2")]
    pub get_preferred_allocation_available: bool,
}

/// A response of [`LIST_AND_WATCH`].
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct ListAndWatchResponse {
    /// All devices of the plugin.
    #[prost(message, repeated, tag = "1")]
    pub devices: Vec<Device>,
}

/// A device of a plugin.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Device {
    /// The ID, which is unique within the plugin.
    #[prost(string, tag = "1")]
    pub id: String,
    /// [`HEALTHY`] or `Unhealthy`.
    #[prost(string, tag = "2")]
    pub health: String,
    /// Where the device is attached.
    #[prost(message, optional, tag = "3")]
    pub topology: Option<TopologyInfo>,
}

/// The NUMA nodes of a device. The pod resources API has the same message.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct TopologyInfo {
    /// The NUMA nodes.
    #[prost(message, repeated, tag = "1")]
    pub nodes: Vec<NumaNode>,
}

/// A NUMA node.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct NumaNode {
    /// The kernel's number of the node.
    #[prost(int64, tag = "1")]
    pub id: i64,
}

/// The devices of one container: the request of [`PRE_START_CONTAINER`], and an element of
/// [`AllocateRequest`] and of [`PreferredAllocationResponse`].
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct DeviceIds {
    /// The IDs of the devices.
    #[prost(string, repeated, tag = "1")]
    pub ids: Vec<String>,
}

/// The request of [`GET_PREFERRED_ALLOCATION`].
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct PreferredAllocationRequest {
    /// One request per container.
    #[prost(message, repeated, tag = "1")]
    pub container_requests: Vec<ContainerPreferredAllocationRequest>,
}

/// The devices among which a plugin chooses for one container.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct ContainerPreferredAllocationRequest {
    /// The devices that may be chosen, including those that must be.
    #[prost(string, repeated, tag = "1")]
    pub available_device_ids: Vec<String>,
    /// The devices that must be chosen.
    #[prost(string, repeated, tag = "2")]
    pub must_include_device_ids: Vec<String>,
    /// The number of devices to choose.
    #[prost(int32, tag = "3")]
    pub allocation_size: i32,
}

/// The response of [`GET_PREFERRED_ALLOCATION`].
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct PreferredAllocationResponse {
    /// One choice per container.
    #[prost(message, repeated, tag = "1")]
    pub container_responses: Vec<DeviceIds>,
}

/// The request of [`ALLOCATE`].
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct AllocateRequest {
    /// The devices of each container.
    #[prost(message, repeated, tag = "1")]
    pub container_requests: Vec<DeviceIds>,
}

/// The response of [`ALLOCATE`].
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct AllocateResponse {
    /// One response per container.
    #[prost(message, repeated, tag = "1")]
    pub container_responses: Vec<ContainerAllocateResponse>,
}

/// What a container needs to use its devices.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct ContainerAllocateResponse {
    /// Environment variables.
    #[prost(btree_map = "string, string", tag = "1")]
    pub envs: BTreeMap<String, String>,
    /// Bind mounts.
    #[prost(message, repeated, tag = "2")]
    pub mounts: Vec<Mount>,
    /// Device files.
    #[prost(message, repeated, tag = "3")]
    pub devices: Vec<DeviceSpec>,
    /// Annotations for the container runtime.
    #[prost(btree_map = "string, string", tag = "4")]
    pub annotations: BTreeMap<String, String>,
    /// Devices that CDI specs describe.
    #[prost(message, repeated, tag = "5")]
    pub cdi_devices: Vec<CdiDevice>,
}

/// A bind mount of a host file or directory.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Mount {
    /// The path in the container.
    #[prost(string, tag = "1")]
    pub container_path: String,
    /// The path on the host.
    #[prost(string, tag = "2")]
    pub host_path: String,
    /// Whether the mount is read-only.
    #[prost(bool, tag = "3")]
    pub read_only: bool,
}

/// A device file of the host.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct DeviceSpec {
    /// The path in the container.
    #[prost(string, tag = "1")]
    pub container_path: String,
    /// The path on the host.
    #[prost(string, tag = "2")]
    pub host_path: String,
    /// Any combination of `r`, `w` and `m`.
    #[prost(string, tag = "3")]
    pub permissions: String,
}

/// A device that a CDI spec describes.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct CdiDevice {
    /// The qualified name, such as `vendor.com/gpu=0`.
    #[prost(string, tag = "1")]
    pub name: String,
}

/// A client of one device plugin. Each call has a timeout.
#[derive(Debug, Clone)]
pub struct DevicePluginClient {
    client: Client,
}

impl DevicePluginClient {
    /// Creates a client without connecting.
    #[must_use]
    pub fn new(socket: PathBuf) -> Self {
        Self { client: Client::new(socket) }
    }

    /// Calls [`GET_OPTIONS`].
    ///
    /// # Errors
    /// Fails if the plugin is unreachable or returns an error.
    pub async fn options(&self) -> Result<DevicePluginOptions, Status> {
        self.client.call(GET_OPTIONS, &(), QUERY_TIMEOUT).await
    }

    /// Calls [`LIST_AND_WATCH`]. The stream has no timeout.
    ///
    /// # Errors
    /// Fails if the plugin is unreachable.
    pub async fn list_and_watch(&self) -> Result<BoxStream<'static, Result<ListAndWatchResponse, Status>>, Status> {
        self.client.stream(LIST_AND_WATCH, &(), QUERY_TIMEOUT).await
    }

    /// Calls [`GET_PREFERRED_ALLOCATION`] for one container, and returns the chosen IDs.
    ///
    /// # Errors
    /// Fails if the plugin is unreachable or returns an error.
    pub async fn preferred_allocation(
        &self,
        request: ContainerPreferredAllocationRequest,
    ) -> Result<Vec<String>, Status> {
        let request = PreferredAllocationRequest { container_requests: vec![request] };
        let response: PreferredAllocationResponse =
            self.client.call(GET_PREFERRED_ALLOCATION, &request, QUERY_TIMEOUT).await?;
        Ok(response.container_responses.into_iter().next().unwrap_or_default().ids)
    }

    /// Calls [`ALLOCATE`] for one container.
    ///
    /// # Errors
    /// Fails if the plugin is unreachable, returns an error, or leaves the container out.
    pub async fn allocate(&self, ids: Vec<String>) -> Result<ContainerAllocateResponse, Status> {
        let request = AllocateRequest { container_requests: vec![DeviceIds { ids }] };
        let response: AllocateResponse = self.client.call(ALLOCATE, &request, ALLOCATE_TIMEOUT).await?;
        let first = response.container_responses.into_iter().next();
        first.ok_or_else(|| Status::new(Code::Internal, "the response has no entry for the container"))
    }

    /// Calls [`PRE_START_CONTAINER`].
    ///
    /// # Errors
    /// Fails if the plugin is unreachable or returns an error.
    pub async fn pre_start(&self, ids: Vec<String>) -> Result<(), Status> {
        self.client.call(PRE_START_CONTAINER, &DeviceIds { ids }, PRE_START_TIMEOUT).await
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    #[test]
    fn messages_have_the_field_numbers_of_the_api() {
        // The options in field 4 are skipped.
        let register = RegisterRequest::decode(&b"\x0a\x01v\x12\x01e\x1a\x01r\x22\x02\x08\x01"[..]).unwrap();
        assert_eq!([register.version, register.endpoint, register.resource_name], ["v", "e", "r"]);

        let device = Device::decode(&b"\x0a\x01x\x12\x01h\x1a\x04\x0a\x02\x08\x01"[..]).unwrap();
        assert_eq!([device.id, device.health], ["x", "h"]);
        assert_eq!(device.topology.unwrap().nodes, [NumaNode { id: 1 }]);

        let response = ContainerAllocateResponse {
            envs: [("K".to_owned(), "V".to_owned())].into(),
            mounts: vec![Mount { container_path: "t".to_owned(), host_path: "s".to_owned(), read_only: true }],
            devices: vec![DeviceSpec { permissions: "r".to_owned(), ..DeviceSpec::default() }],
            annotations: [("k".to_owned(), "v".to_owned())].into(),
            cdi_devices: vec![CdiDevice { name: "n".to_owned() }],
        };
        let fields: [&[u8]; 5] = [
            b"\x0a\x06\x0a\x01K\x12\x01V",
            b"\x12\x08\x0a\x01t\x12\x01s\x18\x01",
            b"\x1a\x03\x1a\x01r",
            b"\x22\x06\x0a\x01k\x12\x01v",
            b"\x2a\x03\x0a\x01n",
        ];
        assert_eq!(response.encode_to_vec(), fields.concat());
    }
}
