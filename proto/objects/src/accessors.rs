//! Typed, zero-copy accessors for pods, nodes, workloads, Services, claims and volumes.
//!
//! Methods such as [`as_pod`](crate::object::Object::as_pod) return views that borrow the JSON document.
//! A misspelt field then fails to compile, where a misspelt path would be read as absent. Unlike
//! decoding into a `k8s-openapi` type, a read allocates nothing, and one malformed field does not
//! make the others unreadable.
//!
//! The return type of an accessor determines its result if the field is absent or has another type:
//!
//! | Return type | Result |
//! |---|---|
//! | `Option<_>` | `None` |
//! | `bool` | `false` |
//! | [`Items`] or a map | empty |
//! | a view | a view in which every field is absent |
//!
//! To add a field, add a line to the declaration of its view. A generated test checks the path and
//! the type against the schema.

#[macro_use]
mod field;
mod condition;
mod container;
mod node;
mod pod;
mod service;
mod storage;
mod workload;

pub use self::{
    condition::Condition,
    container::{
        Container, ContainerPort, ContainerState, ContainerStateTerminated, ContainerStateWaiting, ContainerStatus,
        EnvVar, VolumeMount,
    },
    field::Items,
    node::{ContainerImage, EXTENDED_RESOURCES, Node, NodeAddress, NodeSpec, NodeStatus, POD_CIDR_PREFIX_LEN, Taint},
    pod::{
        FEATURE_UNSUPPORTED, HOST_PORT_CONFLICT, OS_NOT_SUPPORTED, Pod, PodSpec, PodStatus, SYSCTL_FORBIDDEN,
        Toleration, Volume, ephemeral_claim_name,
    },
    service::Service,
    storage::{CsiSource, ObjectReference, PersistentVolume, PersistentVolumeClaim, Storage, VolumeAttachment},
    workload::{CronJob, Job, Workload},
};

#[cfg(test)]
mod tests;
