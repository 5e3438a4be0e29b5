//! Node pressure conditions and eviction of pods that exceed their ephemeral storage.

pub(crate) mod ephemeral_storage;
pub(crate) mod node_pressure;
