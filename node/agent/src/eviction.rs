//! Protection of the node's resources: reservations, pressure conditions and pod eviction.

pub(crate) mod allocatable;
pub(crate) mod ephemeral_storage;
pub(crate) mod evictor;
pub(crate) mod node_pressure;
mod policy;
