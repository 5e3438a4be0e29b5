//! Object operations shared by the controllers and the scheduler.

pub(crate) mod edit;
pub(crate) mod event;
pub(crate) mod image_architecture;
pub(crate) mod node_affinity;
pub(crate) mod pod;
pub(crate) mod pod_fit;
pub(crate) mod taint;

pub(crate) use quorate_objects::pod::host_port;
