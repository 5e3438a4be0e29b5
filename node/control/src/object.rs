//! Object operations shared by the controllers and the scheduler.

pub(crate) mod edit;
pub(crate) mod event;
pub(crate) mod host_port;
pub(crate) mod node_affinity;
pub(crate) mod pod;
pub(crate) mod taint;
