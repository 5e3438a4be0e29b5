//! The changes that wait for a service's new version, because its old one still serves.
//!
//! The changes concern the service's ports and routes. If the service has been renamed, they also concern all objects
//! of its old name.

use quorate_client::output::object_name;
use quorate_compose::Resource;
use quorate_objects::object::Object;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The changes that wait for one service.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Handover {
    pub(crate) service: String,
    pub(crate) moment: Moment,
    pub(crate) writes: Vec<Resource>,
    /// The types and the names of the objects that are deleted after the writes.
    pub(crate) removals: Vec<Value>,
}

/// The moment of a [`Handover`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Moment {
    /// Just before the service is written. Its old version stops then, and is not restarted automatically.
    Start,
    /// When its new version is ready.
    Readiness,
}

impl Handover {
    /// Iterates over the objects to delete, which have only their types and names.
    pub(crate) fn removals(&self) -> impl Iterator<Item = Object> {
        self.removals.iter().filter_map(|stub| Object::from_value(stub.clone()).ok())
    }

    pub(crate) fn describe(&self) -> Vec<String> {
        let when = match self.moment {
            Moment::Start => format!("as {} starts", self.service),
            Moment::Readiness => format!("once {} is ready", self.service),
        };
        let written = self.writes.iter().filter_map(|resource| Object::from_value(resource.object.clone()).ok());
        let writes = written.map(|object| format!("{} would be written {when}", object_name(&object)));
        writes
            .chain(self.removals().map(|object| format!("{} would be deleted {when}", object_name(&object))))
            .collect()
    }
}
