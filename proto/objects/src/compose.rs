//! The marks on the objects of Compose projects and of volume imports that other components must recognise.

use crate::object::Object;

/// The annotation of a claim that a restore has created, with the ID of the backup. A project adopts such a claim.
pub const RESTORED_FROM: &str = "quorate.dev/restored-from";

/// The label on every object and pod of a service. Its value is the name of the service's workload.
pub const SERVICE_LABEL: &str = "quorate.dev/compose-service";

/// The label on a pod of `quorate compose run`. Its value is the service's name as a DNS label.
pub const ONE_OFF_LABEL: &str = "quorate.dev/compose-one-off";

/// On a claim, the kind of the source of a fill that has begun. It also marks the pods that copy.
pub const FILL_SOURCE: &str = "quorate.dev/compose-fill";

/// The port of a Service that has no other, because a cluster IP needs one. It is that of Discard (RFC 863).
pub const PLACEHOLDER_PORT: u16 = 9;

/// Marks a claim that needs no further fill. Release 0.2 reads and writes it too.
pub const POPULATED: &str = "quorate.dev/compose-populated";

/// The value of [`FILL_SOURCE`] on a claim that `quorate volume import` has written to.
pub const VOLUME_IMPORT: &str = "volume-import";

/// The image of a pod that copies files and runs no program. A node resolves it to its sandbox
/// image, so no registry is needed. The domain `invalid` is reserved.
pub const COPY_IMAGE: &str = "quorate.invalid/copy:0";

/// The command of the containers through which volumes are filled and exported. No image has it, so they
/// never run. Only in such a container does a node copy files as root.
pub const COPY_PROGRAM: &str = "/.quorate-volumes/no-program-is-needed";

/// The label on every object of a project. Its value is the project's name.
pub const PROJECT_LABEL: &str = "quorate.dev/compose-project";

/// The annotation of a claim with its role in the project.
pub const ROLE_ANNOTATION: &str = "quorate.dev/compose-volume";

/// The empty claim that keeps services on one node whose name is not known in advance.
pub const PIN_CLAIM: &str = "compose-node";

/// The value of [`ROLE_ANNOTATION`] on [`PIN_CLAIM`].
pub const PIN_ROLE: &str = "pin";

/// Returns whether a claim is the [`PIN_CLAIM`] of a project. Release 0.2 wrote no role.
#[must_use]
pub fn is_pin_claim(claim: &Object) -> bool {
    let is_of_project = claim.label(PROJECT_LABEL).is_some();
    claim.name() == PIN_CLAIM && is_of_project && claim.annotation(ROLE_ANNOTATION).is_none_or(|role| role == PIN_ROLE)
}

/// Returns whether a pod is that of an export: it runs no program, and mounts its volumes read-only.
#[must_use]
pub fn is_export_pod(pod: &Object) -> bool {
    pod.annotation(FILL_SOURCE).is_some()
        && pod.as_pod().spec().all_containers().all(|container| {
            let has_no_program = matches!(container.command(), [program] if program == COPY_PROGRAM);
            has_no_program && container.volume_mounts().all(|mount| mount.read_only())
        })
}

/// Returns whether an import into a claim is running or was interrupted, so that its data is incomplete.
#[must_use]
pub fn is_import_unfinished(claim: &Object) -> bool {
    claim.annotation(FILL_SOURCE) == Some(VOLUME_IMPORT) && claim.annotation(POPULATED).is_none()
}
