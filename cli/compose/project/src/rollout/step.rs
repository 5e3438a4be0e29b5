//! What a deployment does with one service.

use quorate_compose::Service;
use quorate_objects::object::Object;

use super::workload::Update;
use crate::handover::Handover;

/// What happens to a service once its dependencies allow it.
pub(super) enum Action {
    /// Its workload is written.
    Write(Update),
    /// Its running workload stays as it is.
    Keep(Object),
    /// Nothing, because the caller starts a pod of its own.
    AwaitDependencies,
}

/// A service to start.
pub(super) struct Step<'a> {
    pub(super) service: &'a Service,
    pub(super) action: Action,
    pub(super) handover: Option<Handover>,
}
