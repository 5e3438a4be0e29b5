//! The changes that wait for a service's new version, because its old one still serves.
//!
//! The changes concern the service's ports, routes and network policy, and the removed services that the old version
//! calls. If the service has been renamed, they also concern all objects of its old name.

use data_encoding::HEXLOWER;
use quorate_client::output::object_name;
use quorate_compose::Resource;
use quorate_objects::object::Object;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The changes that wait for one service.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Handover {
    pub(crate) service: String,
    /// The version for which they wait, from [`version_of`].
    pub(crate) version: String,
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

/// Returns the name of the version in the manifest of a workload.
pub(crate) fn version_of(manifest: &Value) -> String {
    // The other fields of the template are completed when the workload is written.
    let pod = &manifest["spec"]["template"]["spec"];
    HEXLOWER.encode(digest(&SHA256, json!([pod["containers"], pod["volumes"]]).to_string().as_bytes()).as_ref())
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
