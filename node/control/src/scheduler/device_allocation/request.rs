//! The requests of unallocated claims, with their classes resolved and their selectors compiled.

use std::{collections::BTreeMap, rc::Rc};

use quorate_cel::{CompileError, device::DeviceSelector};
use quorate_objects::{
    json_list::items, kinds::DEVICECLASSES, object::Object, resource_claim::MAX_DEVICES, snapshot::Snapshot,
};
use serde_json::Value;
use thiserror::Error;

/// The reason why a claim cannot be allocated on any node.
#[derive(Debug, Error)]
pub(crate) enum RequestError {
    #[error("requests the device class \"{0}\", which does not exist: install its driver")]
    NoSuchClass(String),
    #[error("uses a selector that does not compile: {0}")]
    Selector(CompileError),
    #[error("requests more than the limit of {MAX_DEVICES} devices")]
    TooManyDevices,
    #[error("has an unsupported {0}: recreate it")]
    Unsupported(&'static str),
}

/// The number of devices that a request wants.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Amount {
    Exactly(usize),
    /// Every matching device that the node can use, and at least one.
    All,
}

/// An entry of a claim's `spec.devices.requests`.
#[derive(Debug)]
pub(super) struct Request<'a> {
    /// The position of the claim among those of the pod.
    pub(super) claim: usize,
    pub(super) name: &'a str,
    pub(super) admin_access: bool,
    /// The content of `exactly`, or the entries of `firstAvailable`.
    pub(super) alternatives: Vec<Alternative<'a>>,
}

/// One way to satisfy a request.
#[derive(Debug)]
pub(super) struct Alternative<'a> {
    /// `REQUEST`, or `REQUEST/SUBREQUEST` for an entry of `firstAvailable`.
    pub(super) name: String,
    pub(super) class: &'a Object,
    /// The selectors of the class, followed by those of the request.
    pub(super) selectors: Vec<Rc<DeviceSelector>>,
    pub(super) amount: Amount,
    /// The constraints that apply, as positions in [`Requests::matched_attributes`].
    pub(super) constraints: Vec<usize>,
}

/// The requests of all unallocated claims of a pod.
#[derive(Debug, Default)]
pub(super) struct Requests<'a> {
    pub(super) list: Vec<Request<'a>>,
    /// The attribute of each constraint.
    pub(super) matched_attributes: Vec<&'a str>,
    /// Selectors by source. Requests often share a class.
    compiled: BTreeMap<&'a str, Rc<DeviceSelector>>,
    /// The number of bytes of selectors that have been read.
    pub(super) source_bytes: usize,
}

impl<'a> Requests<'a> {
    /// Adds the requests of the claim at `position`.
    pub(super) fn add(
        &mut self,
        objects: &'a Snapshot,
        position: usize,
        claim: &'a Object,
    ) -> Result<(), RequestError> {
        let constraints = claim.items(&["spec", "devices", "constraints"]);
        let first_constraint = self.matched_attributes.len();
        for constraint in constraints {
            if constraint["distinctAttribute"].as_str().is_some_and(|name| !name.is_empty()) {
                return Err(RequestError::Unsupported("`distinctAttribute` constraint"));
            }
            let attribute = constraint["matchAttribute"].as_str().ok_or(RequestError::Unsupported("constraint"))?;
            self.matched_attributes.push(attribute);
        }
        let mut least_devices: usize = 0;
        for request in claim.items(&["spec", "devices", "requests"]) {
            let name = request["name"].as_str().unwrap_or_default();
            let mut alternatives = Vec::new();
            if request["exactly"].is_object() {
                alternatives.push(self.alternative(objects, name.to_owned(), &request["exactly"])?);
            }
            for subrequest in items(&request["firstAvailable"]) {
                let full_name = format!("{name}/{}", subrequest["name"].as_str().unwrap_or_default());
                alternatives.push(self.alternative(objects, full_name, subrequest)?);
            }
            for alternative in &mut alternatives {
                for (offset, constraint) in constraints.iter().enumerate() {
                    if applies_to(constraint, name, &alternative.name) {
                        alternative.constraints.push(first_constraint + offset);
                    }
                }
            }
            let counts = alternatives.iter().map(|alternative| match alternative.amount {
                Amount::Exactly(count) => count,
                Amount::All => 1,
            });
            least_devices = least_devices.saturating_add(counts.min().ok_or(RequestError::Unsupported("request"))?);
            let admin_access = request["exactly"]["adminAccess"] == true;
            self.list.push(Request { claim: position, name, admin_access, alternatives });
        }
        if least_devices > MAX_DEVICES { Err(RequestError::TooManyDevices) } else { Ok(()) }
    }

    fn alternative(
        &mut self,
        objects: &'a Snapshot,
        name: String,
        spec: &'a Value,
    ) -> Result<Alternative<'a>, RequestError> {
        let class_name = spec["deviceClassName"].as_str().unwrap_or_default();
        let class = objects.find(&DEVICECLASSES, None, class_name);
        let class = &class.ok_or_else(|| RequestError::NoSuchClass(class_name.to_owned()))?.object;
        let amount = match spec["allocationMode"].as_str() {
            None | Some("ExactCount") => {
                let count = spec["count"].as_u64().unwrap_or(1).max(1);
                Amount::Exactly(usize::try_from(count).unwrap_or(usize::MAX))
            }
            Some("All") => Amount::All,
            Some(_) => return Err(RequestError::Unsupported("allocation mode")),
        };
        let mut selectors = Vec::new();
        for selector in class.items(&["spec", "selectors"]).iter().chain(items(&spec["selectors"])) {
            let source = selector["cel"]["expression"].as_str().ok_or(RequestError::Unsupported("selector"))?;
            selectors.push(self.compile(source)?);
        }
        Ok(Alternative { name, class, selectors, amount, constraints: Vec::new() })
    }

    fn compile(&mut self, source: &'a str) -> Result<Rc<DeviceSelector>, RequestError> {
        self.source_bytes += source.len();
        if let Some(selector) = self.compiled.get(source) {
            return Ok(Rc::clone(selector));
        }
        let selector = Rc::new(DeviceSelector::compile(source).map_err(RequestError::Selector)?);
        self.compiled.insert(source, Rc::clone(&selector));
        Ok(selector)
    }
}

/// Returns whether a constraint or a configuration covers an alternative of a request. One that
/// names no requests covers all.
pub(super) fn applies_to(entry: &Value, request: &str, alternative: &str) -> bool {
    let names = items(&entry["requests"]);
    names.is_empty() || names.iter().any(|name| name == request || name == alternative)
}
