//! RuntimeClass admission, as in Kubernetes (`plugin/pkg/admission/runtimeclass`).
//!
//! Invariant: a pod's `overhead` is that of its class.

use crate::{kinds::RUNTIMECLASSES, meta::resource_list::ResourceList, object::Object, snapshot::Snapshot};

const OVERHEAD: [&str; 2] = ["spec", "overhead"];

/// Copies the overhead, node selector and tolerations of its class to a new pod.
///
/// # Errors
/// Returns a message if the class does not exist or conflicts with the pod.
pub(super) fn admit(pod: &mut Object, snapshot: &Snapshot) -> Result<(), String> {
    let own_overhead = ResourceList::from_quantities(pod.at(&OVERHEAD));
    let Some(name) = pod.text(&["spec", "runtimeClassName"]).filter(|name| !name.is_empty()) else {
        return if own_overhead.0.is_empty() { Ok(()) } else { Err("`overhead` requires a RuntimeClass".to_owned()) };
    };
    let class = snapshot.find(&RUNTIMECLASSES, None, name);
    let class = &class.ok_or_else(|| format!("RuntimeClass {name:?} not found"))?.object;
    let overhead = class.at(&["overhead", "podFixed"]);
    if !own_overhead.0.is_empty() && own_overhead != ResourceList::from_quantities(overhead) {
        return Err(format!("the pod's `overhead` differs from that of RuntimeClass {name:?}"));
    }
    if let Some(overhead) = overhead {
        pod.set(&OVERHEAD, overhead.clone());
    }
    for (label, value) in class.strings(&["scheduling", "nodeSelector"]) {
        let path = ["spec", "nodeSelector", label];
        if pod.text(&path).is_some_and(|own| own != value) {
            return Err(format!("`nodeSelector[{label}]` conflicts with that of RuntimeClass {:?}", class.name()));
        }
        pod.set(&path, value);
    }
    for toleration in class.items(&["scheduling", "tolerations"]) {
        let own = pod.items(&["spec", "tolerations"]);
        if !own.contains(toleration) {
            pod.set(&["spec", "tolerations"], [own, std::slice::from_ref(toleration)].concat());
        }
    }
    Ok(())
}
