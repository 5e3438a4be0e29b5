//! The protocols of node plugins: CSI drivers, device plugins, DRA drivers and readers of pod resources.
//!
//! All of them are gRPC on Unix sockets in the kubelet directory. This crate has the transport, the
//! messages and the discovery of plugins, and knows nothing about pods.

pub mod csi;
pub mod device_plugin;
pub mod dra;
pub mod grpc;
pub mod pod_resources;
pub mod registration;
