//! Defaults for the `scheduling.k8s.io` group.

use quorate_objects::object::Object;

/// Sets the defaults of a PriorityClass.
pub(super) fn priority_class(class: &mut Object) {
    if class.at(&["preemptionPolicy"]).is_none() {
        class.set(&["preemptionPolicy"], "PreemptLowerPriority");
    }
}
