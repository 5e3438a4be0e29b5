//! The messages of the pod resources API, `podresources/v1`, which tells monitoring agents and
//! device plugins which container has which device.
//!
//! The fields for exclusive CPUs and memory blocks are left out, because the node assigns none.

use crate::device_plugin::{CdiDevice, TopologyInfo};

/// The method that returns the resources of all pods. Its request has no fields.
pub const LIST: &str = "/v1.PodResourcesLister/List";
/// The method that returns the resources of one pod.
pub const GET: &str = "/v1.PodResourcesLister/Get";
/// The method that returns the node's healthy devices, whether free or not. Its request has no fields.
pub const GET_ALLOCATABLE_RESOURCES: &str = "/v1.PodResourcesLister/GetAllocatableResources";

/// The response of [`LIST`].
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct ListPodResourcesResponse {
    /// The pods that have not finished.
    #[prost(message, repeated, tag = "1")]
    pub pod_resources: Vec<PodResources>,
}

/// The request of [`GET`].
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct GetPodResourcesRequest {
    /// The pod's name.
    #[prost(string, tag = "1")]
    pub pod_name: String,
    /// The pod's namespace.
    #[prost(string, tag = "2")]
    pub pod_namespace: String,
}

/// The response of [`GET`].
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct GetPodResourcesResponse {
    /// The pod.
    #[prost(message, optional, tag = "1")]
    pub pod_resources: Option<PodResources>,
}

/// The response of [`GET_ALLOCATABLE_RESOURCES`].
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct AllocatableResourcesResponse {
    /// The devices.
    #[prost(message, repeated, tag = "1")]
    pub devices: Vec<ContainerDevices>,
}

/// The resources of a pod.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct PodResources {
    /// The pod's name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The pod's namespace.
    #[prost(string, tag = "2")]
    pub namespace: String,
    /// The sidecars and the app containers.
    #[prost(message, repeated, tag = "3")]
    pub containers: Vec<ContainerResources>,
}

/// The resources of a container.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct ContainerResources {
    /// The container's name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The container's devices.
    #[prost(message, repeated, tag = "2")]
    pub devices: Vec<ContainerDevices>,
    /// The container's prepared ResourceClaims.
    #[prost(message, repeated, tag = "5")]
    pub dynamic_resources: Vec<DynamicResource>,
}

/// A container's part of a ResourceClaim.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct DynamicResource {
    /// The claim's name.
    #[prost(string, tag = "2")]
    pub claim_name: String,
    /// The claim's namespace.
    #[prost(string, tag = "3")]
    pub claim_namespace: String,
    /// The devices.
    #[prost(message, repeated, tag = "4")]
    pub claim_resources: Vec<ClaimResource>,
}

/// A device of a ResourceClaim.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct ClaimResource {
    /// The CDI devices that its driver has named.
    #[prost(message, repeated, tag = "1")]
    pub cdi_devices: Vec<CdiDevice>,
    /// The name of its driver.
    #[prost(string, tag = "2")]
    pub driver_name: String,
    /// The name of its pool.
    #[prost(string, tag = "3")]
    pub pool_name: String,
    /// Its name in the pool.
    #[prost(string, tag = "4")]
    pub device_name: String,
}

/// Devices of one resource that have the same topology.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct ContainerDevices {
    /// The extended resource.
    #[prost(string, tag = "1")]
    pub resource_name: String,
    /// The IDs of the devices.
    #[prost(string, repeated, tag = "2")]
    pub device_ids: Vec<String>,
    /// Where the devices are attached.
    #[prost(message, optional, tag = "3")]
    pub topology: Option<TopologyInfo>,
}
