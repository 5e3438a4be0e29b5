//! Which containers serve to fill and export volumes, so that a copy has the node's rights in them.
//!
//! Invariant: only fields that cannot change decide. Those rights therefore go back to the pod's creator,
//! and never to a user who may only annotate a pod or run commands in it.

use quorate_objects::compose::COPY_PROGRAM;
use quorate_runtime::CopyRights;

use super::{BoundPod, volume_names};

impl BoundPod {
    /// Returns the rights of a copy while the container is not running.
    pub(crate) fn copy_rights(&self, name: &str) -> CopyRights {
        let Some(container) = self.spec.containers.iter().find(|container| container.name == name) else {
            return CopyRights::User;
        };
        let has_no_program = container.command.as_deref().is_some_and(|command| command == [COPY_PROGRAM]);
        // No cgroup of the pod would be charged for what the node writes there.
        let has_volume_in_memory = self.spec.volumes.iter().flatten().any(|volume| {
            let medium = volume.empty_dir.as_ref().and_then(|directory| directory.medium.as_deref());
            medium.is_some_and(|medium| !medium.is_empty()) && volume_names(container).any(|used| used == volume.name)
        });
        if has_no_program && !has_volume_in_memory { CopyRights::Node } else { CopyRights::User }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::pod::tests::bound;

    #[test]
    fn only_a_container_without_a_program_or_memory_volume_gets_the_rights_of_the_node() {
        let container = |name: &str, program: &str, volume: &str| {
            let mounts = json!([{"name": volume, "mountPath": "/v"}]);
            json!({"name": name, "image": "db:1", "command": [program], "volumeMounts": mounts})
        };
        let spec = json!({
            "containers": [
                container("fill", COPY_PROGRAM, "data"),
                container("app", "/bin/false", "data"),
                container("flood", COPY_PROGRAM, "memory"),
            ],
            "volumes": [
                {"name": "data", "persistentVolumeClaim": {"claimName": "data"}},
                {"name": "memory", "emptyDir": {"medium": "Memory"}},
            ],
        });
        let pod = bound("db", spec);
        let rights = ["fill", "app", "flood", "missing"].map(|name| pod.copy_rights(name));
        assert_eq!(rights, [CopyRights::Node, CopyRights::User, CopyRights::User, CopyRights::User]);
    }
}
