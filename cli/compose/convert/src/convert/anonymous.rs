//! Anonymous volumes: the paths that an image declares with `VOLUME`, and the names of their claims.
//!
//! A claim belongs to a service and a path, so its data stays when the declaration moves between the
//! file and the image.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use quorate_proto::rpc::image_config::ImageConfig;

use super::{build, context::Context, graph::Member};
use crate::{cluster::ClaimRole, diagnostic::Result, files::resolve, names::dns_label};

/// Directories that the runtime provides, and that cannot hold a volume's data.
const KERNEL_DIRECTORIES: [&str; 3] = ["/dev", "/proc", "/sys"];

/// Returns the normalised paths of an image's `VOLUME` instructions that can hold data.
#[must_use]
pub fn image_volume_paths(config: &ImageConfig) -> BTreeSet<String> {
    let mut paths = BTreeSet::new();
    for volume in &config.volumes {
        let path = resolve(Path::new("/"), volume);
        if path.parent().is_some() && !KERNEL_DIRECTORIES.iter().any(|directory| path.starts_with(directory)) {
            paths.insert(path.display().to_string());
        }
    }
    paths
}

/// The source of an anonymous volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Declaration {
    File,
    Image,
}

pub(super) struct AnonymousClaims {
    /// The name of each claim, by service and path.
    names: BTreeMap<String, BTreeMap<String, String>>,
    /// The values of `names`.
    assigned: BTreeSet<String>,
    /// The claims of named volumes and of directories.
    reserved: BTreeSet<String>,
}

impl AnonymousClaims {
    pub(super) fn new(context: &Context<'_>, reserved: BTreeSet<String>) -> Self {
        let mut claims = Self { names: BTreeMap::new(), assigned: BTreeSet::new(), reserved };
        for (name, claim) in context.site.cluster.iter().flat_map(|cluster| &cluster.claims) {
            if let (true, Some(ClaimRole::Anonymous { service, path })) = (claim.is_own, &claim.role) {
                claims.assign(service, path, name);
            }
        }
        claims
    }

    fn assign(&mut self, service: &str, path: &str, name: &str) {
        self.names.entry(service.to_owned()).or_default().insert(path.to_owned(), name.to_owned());
        self.assigned.insert(name.to_owned());
    }

    /// Returns the claim that a path of a service already has.
    pub(super) fn find(&self, service: &str, path: &str) -> Option<&str> {
        self.names.get(service)?.get(path).map(String::as_str)
    }

    /// Returns the paths of the `VOLUME` instructions of a service's image.
    pub(super) fn image_volumes(&self, context: &Context<'_>, member: &Member<'_>) -> Result<BTreeSet<String>> {
        let config = build::image_config(context, member)?;
        let mut paths = config.map(image_volume_paths).unwrap_or_default();
        // An image whose configuration is unknown must not lose the volumes that it had.
        if config.is_none() {
            paths.extend(self.names.get(&member.label).into_iter().flat_map(BTreeMap::keys).cloned());
        }
        Ok(paths)
    }

    /// Returns the name of the claim for a path of a service.
    pub(super) fn name(
        &mut self,
        context: &Context<'_>,
        service: &str,
        path: &str,
        declaration: Declaration,
    ) -> String {
        if let Some(name) = self.find(service, path) {
            return name.to_owned();
        }
        let preferred = dns_label(&format!("{service}{path}"));
        let mut name = preferred.clone();
        let mut number = 1;
        // Service `db` with `VOLUME /data` must not get the claim of the volume `db-data`.
        while !self.is_free(context, &name, declaration) {
            number += 1;
            name = dns_label(&format!("{preferred}-{number}"));
        }
        self.assign(service, path, &name);
        name
    }

    fn is_free(&self, context: &Context<'_>, name: &str, declaration: Declaration) -> bool {
        if self.assigned.contains(name) {
            return false;
        }
        match context.site.claim(name) {
            // Release 0.2 created claims without a role, and only for the volumes in the file.
            Some(claim) => declaration == Declaration::File && claim.is_own && claim.role.is_none(),
            None => !self.reserved.contains(name),
        }
    }
}
