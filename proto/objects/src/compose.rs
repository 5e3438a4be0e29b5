//! The marks on the objects of Compose projects and of volume imports that other components must recognise.

mod health;
pub mod project;
pub mod release;

use quorate_proto::rpc::problem::Scope;

pub use self::health::{UNHEALTHY_AFTER, time_until_unhealthy, unhealthy_containers};
use crate::{kinds::PODS, object::Object};

/// The annotation of a claim that a restore has created, with the ID of the backup. A project adopts such a claim.
pub const RESTORED_FROM: &str = "quorate.dev/restored-from";

/// The annotation of a service's NetworkPolicy with those of its networks that are `internal`. In Docker that is a
/// property of the network, so it also holds for the projects that join it.
pub const INTERNAL_NETWORKS: &str = "quorate.dev/compose-internal-networks";

/// The label on every object and pod of a service. Its value is the name of the service's workload.
pub const SERVICE_LABEL: &str = "quorate.dev/compose-service";

/// The label on a pod of `quorate compose run`. Its value is the service's name as a DNS label.
pub const ONE_OFF_LABEL: &str = "quorate.dev/compose-one-off";

/// The annotation of a workload that is stopped without pods, whose value is a Deployment's number of
/// replicas. It is also the node label that such a DaemonSet selects, and that no node has.
pub const STOPPED_WITHOUT_PODS: &str = "quorate.dev/compose-stopped";

/// On a claim, the kind of the source of a population that has begun. It also marks the pods that copy.
pub const POPULATION_SOURCE: &str = "quorate.dev/compose-fill";

/// The port of a Service that has no other, because a cluster IP needs one. It is that of Discard (RFC 863).
pub const PLACEHOLDER_PORT: u16 = 9;

/// Marks a claim that needs no further population.
pub const POPULATED: &str = "quorate.dev/compose-populated";

/// The value of [`POPULATION_SOURCE`] on a claim that `quorate volume import` has written to.
pub const VOLUME_IMPORT: &str = "volume-import";

/// The image of a pod that copies files and runs no program. A node resolves it to its sandbox
/// image, so no registry is needed. The domain `invalid` is reserved.
pub const COPY_IMAGE: &str = "quorate.invalid/copy:0";

/// The command of the containers through which volumes are populated and exported. No image has it, so they
/// never run. Only in such a container does a node copy files as root.
pub const COPY_PROGRAM: &str = "/.quorate-volumes/no-program-is-needed";

/// The label on every object of a project. Its value is the project's name.
pub const PROJECT_LABEL: &str = "quorate.dev/compose-project";

/// The label of the objects that record a project, and outlast `down`. Its value is the project's name.
pub const RECORD_LABEL: &str = "quorate.dev/compose-record";

/// The annotation of a claim with its role in the project.
pub const ROLE_ANNOTATION: &str = "quorate.dev/compose-volume";

/// The empty claim that keeps services on one node whose name is not known in advance.
pub const PIN_CLAIM: &str = "compose-node";

/// The value of [`ROLE_ANNOTATION`] on [`PIN_CLAIM`].
pub const PIN_ROLE: &str = "pin";

/// The claim that every service with data lists, so that all data of a project is on one node, and is backed up and
/// moved together. If `up` has run on that node, the claim holds the project's files in place.
pub const PROJECT_CLAIM: &str = "compose-home";

/// The storage request of a claim whose size the file does not give.
pub const DEFAULT_SIZE: &str = "1Gi";

/// Maximum length of a DNS label.
pub const MAX_LABEL_LEN: usize = 63;

/// Returns an RFC 1035 label for a name: lowercase, with `-` for other characters, and starting with a
/// letter. A name that is too long ends with its hash.
#[must_use]
pub fn dns_label(name: &str) -> String {
    let replace = |letter: char| if letter.is_ascii_alphanumeric() { letter.to_ascii_lowercase() } else { '-' };
    let label: String = name.chars().map(replace).collect();
    let label = label.trim_matches('-');
    let label = match label.chars().next() {
        Some('a'..='z') => label.to_owned(),
        Some(_) => format!("x{label}"),
        None => "x".to_owned(),
    };
    if label.len() <= MAX_LABEL_LEN {
        return label;
    }
    format!("{}-{:08x}", &label[..MAX_LABEL_LEN - 9], name_hash(name))
}

/// Returns the FNV-1a hash of a name. The result must never change, because it names volumes.
#[must_use]
pub fn name_hash(name: &str) -> u32 {
    name.bytes().fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193))
}

/// Returns whether a claim is the [`PROJECT_CLAIM`] of a project.
#[must_use]
pub fn is_project_claim(claim: &Object) -> bool {
    claim.name() == PROJECT_CLAIM && claim.label(PROJECT_LABEL).is_some()
}

/// Returns whether a claim is the [`PIN_CLAIM`] of a project. Release 0.2 wrote no role.
#[must_use]
pub fn is_pin_claim(claim: &Object) -> bool {
    let is_of_project = claim.label(PROJECT_LABEL).is_some();
    claim.name() == PIN_CLAIM && is_of_project && claim.annotation(ROLE_ANNOTATION).is_none_or(|role| role == PIN_ROLE)
}

/// Returns whether a pod is that of an export: it runs no program, and mounts its volumes read-only.
#[must_use]
pub fn is_export_pod(pod: &Object) -> bool {
    pod.annotation(POPULATION_SOURCE).is_some()
        && pod.as_pod().spec().all_containers().all(|container| {
            let has_no_program = matches!(container.command(), [program] if program == COPY_PROGRAM);
            has_no_program && container.volume_mounts().all(|mount| mount.read_only())
        })
}

/// Returns whether an import into a claim is running or was interrupted, so that its data is incomplete.
#[must_use]
pub fn is_import_unfinished(claim: &Object) -> bool {
    claim.annotation(POPULATION_SOURCE) == Some(VOLUME_IMPORT) && claim.annotation(POPULATED).is_none()
}

/// Returns the project and the service of an object. Both are absent for an object that is in no project.
#[must_use]
pub fn scope(object: &Object) -> Scope {
    let project = object.label(PROJECT_LABEL).or_else(|| object.label(RECORD_LABEL));
    let service = project.and_then(|_| object.label(SERVICE_LABEL));
    Scope { project: project.map(str::to_owned), service: service.map(str::to_owned), ..Scope::default() }
}

/// Returns whether an object is a pod that the schedule of a service has started. Those of `compose run` have no owner.
#[must_use]
pub fn is_scheduled_run(object: &Object) -> bool {
    object.kind() == PODS.kind && object.label(ONE_OFF_LABEL).is_some() && object.is_owned()
}
