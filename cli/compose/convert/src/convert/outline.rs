//! The services of a project and their order, for commands that need no objects.
//!
//! An outline reads no mounted file and needs no [`crate::Site`], so it exists also for a project
//! that converts only on a node.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    build,
    context::{Context, with_context},
    graph::{self, Group},
    mount_syntax::{self, EntryKind},
    storage,
};
use crate::{
    diagnostic::{Diagnostic, Result},
    files::FileSystem,
    load::Options,
    names::dns_label,
    project::Dependency,
};

/// The structure of a project.
#[derive(Debug, Clone)]
pub struct Outline {
    /// The selected services, each after its dependencies.
    pub services: Vec<ServiceOutline>,
    /// The profiles of these services.
    pub profiles: BTreeSet<String>,
}

/// One service of a Compose file.
#[derive(Debug, Clone)]
pub struct ServiceOutline {
    /// The name in the file.
    pub name: String,
    /// The [`crate::Service::name`] of the workload that runs it.
    pub workload: String,
    /// The name of its image.
    pub image: String,
    /// Whether it has the key `build`.
    pub is_built: bool,
    /// Whether the file names the image.
    pub has_image_key: bool,
    /// The dependencies of its workload.
    pub dependencies: Vec<Dependency>,
}

/// Loads a project and returns its structure.
///
/// # Errors
/// Fails if a file is unreadable or invalid, or the services refer to each other incorrectly.
pub fn outline(options: &Options, system: &dyn FileSystem) -> std::result::Result<Outline, Diagnostic> {
    with_selected_groups(options, system, |context, groups| {
        let mut outline = Outline { services: Vec::new(), profiles: BTreeSet::new() };
        for group in groups {
            for member in &group.members {
                outline.profiles.extend(member.node.texts_of("profiles")?.into_iter().map(str::to_owned));
                outline.services.push(ServiceOutline {
                    name: member.name.to_owned(),
                    workload: group.name().to_owned(),
                    image: build::image_name(context, member)?,
                    is_built: member.node.get("build").is_some(),
                    has_image_key: member.node.text_of("image")?.is_some(),
                    dependencies: group.dependencies.clone(),
                });
            }
        }
        Ok(outline)
    })
}

/// The services in a project's files, and the claims that the enabled ones mount.
#[derive(Debug, Clone, Default)]
pub struct Declarations {
    /// The names of all services, by their DNS labels.
    pub services: BTreeMap<String, String>,
    /// The names of all volumes that the project creates, by their claims.
    pub volume_names: BTreeMap<String, String>,
    /// The labels of the services that the active profiles enable.
    pub enabled: BTreeSet<String>,
    /// The volumes under the top-level `volumes` that the project creates.
    pub named: BTreeSet<String>,
    /// All volumes that are marked as external.
    pub external: BTreeSet<String>,
    /// The anonymous volumes, by the names that release 0.2 gave them.
    pub anonymous: BTreeSet<String>,
}

/// Loads a project and returns what it declares.
///
/// # Errors
/// Fails if a file is unreadable, has an unknown key or lacks a required variable, or if a top-level
/// volume is invalid. A service that cannot be converted is no error, because Docker may accept it.
pub fn declarations(options: &Options, system: &dyn FileSystem) -> std::result::Result<Declarations, Diagnostic> {
    with_context(options, system, |mut context, _| {
        let root = context.root;
        let top_level = storage::declared_volumes(root)?;
        let mut declared = Declarations {
            external: top_level.external_volumes,
            volume_names: top_level.volume_names,
            ..Declarations::default()
        };
        // Whatever is missing from the result is only kept.
        let disabled = graph::resolve(&mut context, options).ok().map(|graph| graph.disabled);
        for (name, service) in root.entries_of("services")? {
            let label = dns_label(name);
            declared.services.insert(label.clone(), name.to_owned());
            if disabled.as_ref().map_or_else(|| service.get("profiles").is_some(), |it| it.contains(&label)) {
                continue;
            }
            for (target, entry) in mount_syntax::entries(&mut context, service).unwrap_or_default() {
                if entry.kind != EntryKind::Volume {
                    continue;
                }
                if entry.source.is_empty() {
                    declared.anonymous.insert(dns_label(&format!("{label}{target}")));
                } else if let Some(definition) = root.definition("volumes", entry.source) {
                    declared.named.insert(dns_label(definition.text_of("name")?.unwrap_or(entry.source)));
                }
            }
            declared.enabled.insert(label);
        }
        declared.named.retain(|claim| top_level.named_volumes.contains(claim));
        Ok(declared)
    })
}

/// Loads and checks a project, and passes its selected groups to `read`. The context has only the
/// warnings from loading.
pub(super) fn with_selected_groups<T>(
    options: &Options,
    system: &dyn FileSystem,
    read: impl for<'a> FnOnce(&mut Context<'a>, &[Group<'a>]) -> Result<T>,
) -> Result<T> {
    with_context(options, system, |mut context, _| {
        let warnings = std::mem::take(&mut context.warnings);
        let mut groups = graph::resolve(&mut context, options)?.groups;
        groups.retain(|group| group.is_selected);
        context.warnings = warnings;
        read(&mut context, &groups)
    })
}
