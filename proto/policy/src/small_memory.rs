//! The warning about `memory: 128m`, which means 128 MB in a Compose file, and a tenth of a byte in a manifest.

use quorate_objects::object::Object;
use serde_json::Value;

/// The places of a pod's spec: in a pod, a workload and a CronJob.
const POD_SPECS: [&[&str]; 3] =
    [&["spec"], &["spec", "template", "spec"], &["spec", "jobTemplate", "spec", "template", "spec"]];

/// Returns a warning if a container's memory is given in thousandths of a byte, and is less than a mebibyte.
#[must_use]
pub fn warning(object: &Object) -> Option<String> {
    let specs = POD_SPECS.iter().filter(|_| !object.is_custom()).filter_map(|path| object.at(path));
    let lists = specs.flat_map(|spec| [&spec["containers"], &spec["initContainers"]]).filter_map(Value::as_array);
    lists.flatten().find_map(|container| {
        let amounts = ["limits", "requests"].map(|field| container["resources"][field]["memory"].as_str());
        let number = amounts
            .into_iter()
            .flatten()
            .find_map(|amount| amount.strip_suffix('m')?.parse::<u32>().ok().filter(|number| *number < 1 << 30))?;
        let name = container["name"].as_str().unwrap_or_default();
        Some(format!(
            "container {name} has `memory: {number}m`, where m means thousandths of a byte; write `{number}Mi`"
        ))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_thousandths_of_a_byte_are_reported() {
        let check = |memory: &str| {
            let container = json!({"name": "web", "resources": {"limits": {"cpu": "100m", "memory": memory}}});
            let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a"}, "spec": {"containers": [container]}});
            warning(&Object::from_value(pod).unwrap())
        };
        assert!(check("128m").unwrap().ends_with("write `128Mi`"));
        assert_eq!(["128Mi", "128M", "1288490188800m"].map(check), [None, None, None]);
    }
}
