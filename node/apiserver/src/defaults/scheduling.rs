//! Defaults of the group `scheduling.k8s.io`.

use quorate_objects::object::Object;

/// Fills in a priority class.
pub(super) fn priority_class(class: &mut Object) {
    if class.at(&["preemptionPolicy"]).is_none() {
        class.set(&["preemptionPolicy"], "PreemptLowerPriority");
    }
}
