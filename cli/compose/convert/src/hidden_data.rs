//! The data that a conversion without a cluster would hide, if its objects were applied to one.
//!
//! Such a conversion knows neither the nodes nor the images, so it cannot keep a mount in the place
//! that `up` has chosen.

use crate::{
    cluster::{ClaimRole, Cluster, Pin, Place},
    names::dns_label,
    project::Project,
};

/// Returns a relative path that a service may write to, but of which it would get a read-only copy.
#[must_use]
pub fn unwritable_copy(project: &Project) -> Option<&str> {
    let mut directories = project.storage.record.directories.iter();
    directories
        .find(|(_, directory)| directory.place == Place::Copy && directory.is_written)
        .map(|(key, _)| key.as_str())
}

/// Describes the first data in `cluster` that the services of `project` would no longer see.
///
/// A named volume does not count, because only an edit of the file unmounts it.
#[must_use]
pub fn hidden_data(cluster: &Cluster, project: &Project) -> Option<String> {
    let hides_claim = |name: &str| {
        let mut mounts = project.services.iter().flat_map(|service| &service.claims);
        cluster.claims.contains_key(name) && !mounts.any(|mount| mount.claim == name)
    };
    let hides_path = |node: &str, path: &str| {
        let mut storages = project.services.iter().map(|service| &service.storage);
        !storages.any(|storage| storage.node.as_deref() == Some(node) && storage.host_paths.contains(path))
    };

    // Release 0.2 and `apply` write no record, so only its name tells the claim of a directory.
    for (key, directory) in &project.storage.record.directories {
        let name = dns_label(&format!("bind-{}", key.trim_start_matches("./")));
        let is_in_use = cluster.services.values().any(|service| service.claims.contains(&name));
        if directory.place == Place::Copy && is_in_use && hides_claim(&name) {
            return Some(format!("`{key}`, which is the volume `{name}`"));
        }
    }

    let record = cluster.record.as_ref()?;
    for (key, directory) in &record.directories {
        let is_hidden = match &directory.place {
            Place::Copy => false,
            Place::Claim { name, .. } => hides_claim(name),
            Place::Host { node, path } => hides_path(node, path),
        };
        if is_hidden {
            return Some(format!("`{key}`, which is {}", directory.place));
        }
    }
    for (path, pins) in &record.host_paths {
        for pin in pins {
            if let Pin::Node(node) = pin
                && hides_path(node, path)
            {
                return Some(format!("{path} on node {node}"));
            }
        }
    }
    for (name, claim) in &cluster.claims {
        if let Some(ClaimRole::Anonymous { service, path }) = &claim.role
            && claim.is_own
            && project.services.iter().any(|defined| defined.name == *service)
            && hides_claim(name)
        {
            return Some(format!("{path} of service {service}, which is the volume `{name}`"));
        }
    }
    None
}
