//! Device selectors of dynamic resource allocation: expressions over the variable `device`.
//!
//! `device.driver` is a string. `device.attributes` and `device.capacity` are grouped by domain, and
//! a name without a domain belongs to the driver's. As in Kubernetes, an unknown domain is an empty
//! map, while an unknown name in a domain is an error.

use std::collections::BTreeMap;

use kube_cel::cel::Value;
use quorate_objects::quoting::truncate;
use serde_json::Value as Json;

use super::{
    budget::Budget,
    error::{CompileError, EvaluationError},
    library,
    operations::{failure, type_name},
    parser::{Access, Operation},
    program::Program,
    value::map,
};

const VARIABLE: &str = "device";

/// The fields of [`VARIABLE`].
const FIELDS: [&str; 3] = ["driver", "attributes", "capacity"];

/// A device, as selectors see it.
#[derive(Debug)]
pub struct Device {
    value: Value,
    /// The maps of attributes and of capacities, which `value` shares.
    by_domain: [Value; 2],
}

impl Device {
    /// Converts an entry of a ResourceSlice's `spec.devices`. A malformed attribute or capacity is
    /// left out, so a selector that reads it fails.
    #[must_use]
    pub fn new(driver: &str, definition: &Json) -> Self {
        let attributes = group_by_domain(driver, &definition["attributes"], attribute);
        let capacity = group_by_domain(driver, &definition["capacity"], capacity);
        let value =
            map([("driver", Value::from(driver)), ("attributes", attributes.clone()), ("capacity", capacity.clone())]);
        Self { value, by_domain: [attributes, capacity] }
    }
}

fn group_by_domain(driver: &str, entries: &Json, convert: fn(&Json) -> Option<Value>) -> Value {
    let mut domains: BTreeMap<&str, Vec<(&str, Value)>> = BTreeMap::new();
    for (qualified, entry) in entries.as_object().into_iter().flatten() {
        let (domain, name) = qualified.split_once('/').unwrap_or((driver, qualified.as_str()));
        if let Some(value) = convert(entry) {
            domains.entry(domain).or_default().push((name, value));
        }
    }
    map(domains.into_iter().map(|(domain, values)| (domain, map(values))))
}

fn attribute(entry: &Json) -> Option<Value> {
    if let Some(version) = entry["version"].as_str() {
        return library::semver(version);
    }
    let text = entry["string"].as_str().map(Value::from);
    text.or_else(|| entry["int"].as_i64().map(Value::Int)).or_else(|| entry["bool"].as_bool().map(Value::Bool))
}

fn capacity(entry: &Json) -> Option<Value> {
    match &entry["value"] {
        Json::String(text) => library::quantity(text),
        Json::Number(number) => library::quantity(&number.to_string()),
        _ => None,
    }
}

/// A compiled device selector.
#[derive(Debug)]
pub struct DeviceSelector(Program);

impl DeviceSelector {
    /// Compiles a selector.
    ///
    /// # Errors
    /// Fails if the expression is malformed, reads a field that devices lack, or evidently has
    /// another type than `bool`.
    pub fn compile(source: &str) -> Result<Self, CompileError> {
        let program = Program::compile(source, &[VARIABLE])?;
        for path in program.selections(VARIABLE) {
            if let Some(field) = path.first().filter(|field| !FIELDS.contains(field)) {
                let message = format!("undefined field `{}` (a device has {})", truncate(field), FIELDS.join(", "));
                return Err(CompileError { message, offset: source.find(*field).unwrap_or_default() });
            }
        }
        if is_never_bool(&program) {
            return Err(CompileError { message: "the expression must evaluate to bool".to_owned(), offset: 0 });
        }
        Ok(Self(program))
    }

    /// Returns whether a device satisfies the selector, and deducts the cost from `budget`.
    ///
    /// # Errors
    /// Fails if the evaluation fails, exceeds a cost limit, or does not yield a `bool`.
    pub fn matches(&self, device: &Device, budget: &mut Budget) -> Result<bool, EvaluationError> {
        match self.0.evaluate_with(&[(VARIABLE, device.value.clone())], &device.by_domain, budget)? {
            Value::Bool(matches) => Ok(matches),
            other => Err(failure(format!("the result has the type {}, not bool", type_name(&other)))),
        }
    }
}

/// Returns whether the outermost operation shows that the result has another type than `bool`.
fn is_never_bool(Program(root): &Program) -> bool {
    match (&root.operation, root.operands.as_slice()) {
        (Operation::Literal(value), _) => !matches!(value, Value::Bool(_)),
        (Operation::Select(_, Access::Plain), [operand]) => matches!(operand.operation, Operation::Variable(_)),
        (Operation::Operator(symbol), _) => ["+", "-", "*", "/", "%"].contains(symbol),
        (Operation::Variable(_) | Operation::List(_) | Operation::Map(_), _) => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn run(source: &str) -> Result<bool, String> {
        let definition = json!({
            "name": "gpu-0",
            "attributes": {
                "model": {"string": "large"},
                "index": {"int": 3},
                "firmware": {"version": "1.10.0"},
                "bus.test/shared": {"bool": true},
            },
            "capacity": {"memory": {"value": "80Gi"}, "cores": {"value": 8}},
        });
        let selector = DeviceSelector::compile(source).map_err(|error| error.to_string())?;
        let device = Device::new("gpu.test", &definition);
        selector.matches(&device, &mut Budget::default()).map_err(|error| error.to_string())
    }

    #[test]
    fn selectors_read_the_driver_attributes_and_capacity() {
        for source in [
            "device.driver == 'gpu.test'",
            "device.attributes['gpu.test'].model == 'large' && device.attributes['bus.test'].shared",
            "device.attributes['gpu.test'].firmware.isGreaterThan(semver('1.9.0'))",
            "device.attributes['gpu.test'].firmware.compareTo(semver('1.10.0')) == 0",
            "device.capacity['gpu.test'].memory.compareTo(quantity('40Gi')) > 0",
            "device.capacity['gpu.test'].cores.asInteger() == 8",
            "cel.bind(gpu, device.attributes['gpu.test'], gpu.index == 3 && cel.bind(gpu, gpu.index + 1, gpu == 4))",
        ] {
            assert_eq!(run(source), Ok(true), "{source}");
        }
        assert_eq!(run("device.driver == 'other.test'"), Ok(false));
    }

    #[test]
    fn unknown_domain_is_empty_and_unknown_name_is_an_error() {
        assert_eq!(run("has(device.attributes['other.test'].model)"), Ok(false));
        assert_eq!(run("size(device.capacity['other.test']) == 0 && !('other.test' in device.capacity)"), Ok(true));
        assert_eq!(run("cel.bind(all, device.attributes, all['other.test'].?model.orValue('') == '')"), Ok(true));
        assert_eq!(run("device.attributes['gpu.test'].colour == 'red'"), Err("no such key: colour".to_owned()));
    }

    #[test]
    fn mistakes_are_reported() {
        for (source, expected) in [
            ("device.name == 'a'", "undefined field `name`"),
            ("device.driver", "must evaluate to bool"),
            ("1 + 1", "must evaluate to bool"),
            ("cel.bind(a, a, true)", "undeclared reference to `a`"),
            ("cel.bind(a, true, a) && a", "undeclared reference to `a`"),
            ("device.attributes['gpu.test'].index", "the result has the type int, not bool"),
            ("lists.range(2000).all(a, lists.range(2000).all(b, true))", "cost exceeds limit"),
        ] {
            let error = run(source).unwrap_err();
            assert!(error.contains(expected), "{source}: {error}");
        }
    }
}
