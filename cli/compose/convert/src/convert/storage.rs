//! The volumes of pods, and the project's claims.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use quorate_storage::{
    in_place::{HOST_FILES, HOST_PATH, SEPARATE},
    persistent_volume,
};
use serde_json::{Value, json};

use super::{
    anonymous::AnonymousClaims,
    claim_class::{self, DEFAULT_SIZE},
    context::{Context, push},
    directories::Directories,
    external::external_name,
    file_mount,
    graph::{Group, Member},
    host_path,
    mount_source::{Claim, Mount, Nfs, Source},
    mounts::{self, Sources},
    path_choices::{Choice, PathChoices},
    pinning::{self, Tie, Workload},
    placement::{self, Constraints},
    pod::Pod,
    ports::Port,
    project_claim::{self, DataLayout, ListedClaim},
    workload::{Controller, Replication},
};
use crate::{
    cluster::{ClaimRole, PIN_CLAIM, PROJECT_CLAIM, Pin, ROLE_ANNOTATION},
    diagnostic::Result,
    names::dns_label,
    node::Node,
    project::{ClaimMount, ClaimOrigin, ProjectStorage, Resource, ServiceStorage},
};

/// The facts about a service that decide where its storage is.
pub(super) struct Consumer<'a, 'b> {
    pub(super) group: &'a Group<'a>,
    pub(super) ports: Vec<Port<'a>>,
    pub(super) replication: &'b Replication,
}

pub(super) struct Storage<'a> {
    /// The mounts of each container, by the name of its service in the file.
    mounts: BTreeMap<&'a str, Vec<Mount<'a>>>,
    /// By the name of the group.
    ties: BTreeMap<String, Tie<'a>>,
    layout: DataLayout,
    choices: PathChoices,
    claims: Claims,
    project: ProjectStorage,
}

impl<'a> Storage<'a> {
    /// Decides the storage of every mount, and the node of every service that needs a certain one.
    pub(super) fn new(
        context: &mut Context<'a>,
        groups: &'a [Group<'a>],
        consumers: Vec<Consumer<'a, '_>>,
        engine_name: &str,
    ) -> Result<Self> {
        let mut project = declared_volumes(context.root)?;
        let on_one_node = consumers.iter().filter(|it| it.replication.controller != Controller::DaemonSet);
        let on_one_node: Vec<&'a Group<'a>> = on_one_node.map(|it| it.group).collect();
        let choices = PathChoices::read(context)?;
        let directories = Directories::new(context, &on_one_node, &choices)?;
        let mut reserved: BTreeSet<String> = project.named_volumes.union(&project.external_volumes).cloned().collect();
        reserved.extend(directories.claims().map(str::to_owned));
        let anonymous = AnonymousClaims::new(context, reserved);
        let mut sources = Sources { directories, anonymous, engine_name };

        let mut mounts = BTreeMap::new();
        let mut workloads = Vec::new();
        for Consumer { group, ports, replication } in consumers {
            let mut all = Vec::new();
            for member in &group.members {
                let own = mounts::parse(context, &mut sources, member, groups, replication)?;
                all.extend(own.iter().cloned());
                mounts.insert(member.name, own);
            }
            if replication.controller != Controller::DaemonSet {
                let constraints = Constraints::read(group)?;
                workloads.push(Workload { group, mounts: all, ports, replicas: replication.replicas, constraints });
            }
        }

        project.record = context.site.record().cloned().unwrap_or_default();
        project.record.directories = sources.directories.into_record(context);
        let ties = pinning::plan(context, &workloads, &mut project.record)?;
        let mut layout = DataLayout::default();
        let site = context.site;
        if let Some(cluster) = &site.cluster {
            let record = &project.record;
            layout = project_claim::Planner { cluster, workloads: &workloads, ties: &ties, choices: &choices, record }
                .plan(context);
        }
        project.record.services.retain(|service, _| !layout.unpinned.contains(service));
        project.record.unclaimable.clone_from(&layout.unclaimable);
        project.released.clone_from(&layout.released);
        Ok(Self { mounts, ties, layout, choices, claims: Claims::default(), project })
    }

    /// Returns the path on the node that a service mounts in place of a copy, because it is tied to that node anyway.
    fn real_path(&self, context: &Context<'_>, service: &str, copied_from: Option<&Path>) -> Option<String> {
        let path = copied_from.filter(|path| self.choices.of(path) != Some(Choice::Copy))?.to_str()?;
        let local_node = context.site.local_node.as_deref().filter(|_| context.site.allows_paths_in_place())?;
        let is_here = if self.layout.unpinned.contains(service) {
            // The path must follow the service to another node.
            self.layout.claims[PROJECT_CLAIM].node.as_deref() == Some(local_node)
                && self.layout.contains(Some(local_node), path)
        } else {
            matches!(&self.ties.get(service)?.anchor.as_ref()?.pin, Pin::Node(node) if node == local_node)
        };
        is_here.then(|| path.to_owned())
    }

    /// Returns the entry by which a service mounts the Docker socket.
    pub(super) fn docker_socket(&self, member: &Member<'_>) -> Option<&'a Node> {
        self.host_mount(member, host_path::is_docker_socket)
    }

    /// Returns the first entry by which a service mounts a directory that shows the Docker Engine's containers.
    pub(super) fn engine_directory(&self, member: &Member<'_>) -> Option<&'a Node> {
        self.host_mount(member, host_path::is_engine_directory)
    }

    fn host_mount(&self, member: &Member<'_>, is_wanted: fn(&str) -> bool) -> Option<&'a Node> {
        let mounts = self.mounts.get(member.name)?;
        let mount =
            mounts.iter().find(|mount| matches!(&mount.source, Source::Host { path, .. } if is_wanted(path)))?;
        Some(mount.node)
    }

    /// Adds a container's mounts and their volumes. Returns the mounts of claims.
    pub(super) fn mount(
        &mut self,
        context: &mut Context<'_>,
        pod: &mut Pod,
        container: &mut Value,
        member: &Member<'_>,
    ) -> Result<Vec<ClaimMount>> {
        let mounts = self.mounts.get(member.name).map(Vec::as_slice).unwrap_or_default();
        let mut claims = Vec::new();
        for Mount { source, target, options, node } in mounts {
            let mut sub_path = options.sub_path.clone();
            let mut is_read_only = options.is_read_only;
            let real_path = self.real_path(context, &pod.service, options.copied_from.as_deref());
            let real_source = real_path.map(|path| Source::Host { path, node: None });
            let volume = match real_source.as_ref().unwrap_or(source) {
                Source::Claim(claim) => {
                    self.claims.define(context, claim)?;
                    let is_external = matches!(claim.origin, ClaimOrigin::External { .. });
                    let copies_image = !options.skips_copy && sub_path.is_none() && !is_external;
                    if copies_image {
                        warn_about_image_files(context, member);
                    }
                    claims.push(ClaimMount {
                        claim: claim.name.clone(),
                        origin: claim.origin.clone(),
                        container: member.label.clone(),
                        path: target.clone(),
                        sub_path: sub_path.clone(),
                        copies_image,
                        location: node.location.clone(),
                    });
                    pod.add_volume(&claim.name, json!({"persistentVolumeClaim": {"claimName": claim.name}}))
                }
                Source::PerPod(name) => pod.add_volume(name, json!({"emptyDir": {}})),
                Source::PerNode { name, path } => {
                    pod.add_volume(name, json!({"hostPath": {"path": path, "type": "DirectoryOrCreate"}}))
                }
                Source::Host { path, .. } => {
                    let mut source = json!({"hostPath": {"path": path}});
                    // A node would create a directory in place of a missing one.
                    if host_path::is_docker_socket(path) {
                        source["hostPath"]["type"] = json!("Socket");
                    } else if self.layout.is_root(path) {
                        // An empty one would take the place of a disk that has not been mounted. `up` creates it.
                        source["hostPath"]["type"] = json!("Directory");
                    } else if options.copied_from.is_some() && options.is_file {
                        source["hostPath"]["type"] = json!("File");
                    }
                    pod.add_volume(&format!("host{path}"), source)
                }
                Source::Memory { size, no_exec } => {
                    let mut source = json!({"emptyDir": {"medium": "Memory"}});
                    if let Some(size) = size.as_ref().filter(|size| *size != "0") {
                        source["emptyDir"]["sizeLimit"] = json!(size);
                    }
                    let volume = pod.add_volume(&format!("tmpfs{target}"), source);
                    pod.options.no_exec_volumes.extend(no_exec.then(|| volume.clone()));
                    volume
                }
                Source::Files(content) => {
                    let volume;
                    (volume, sub_path) = file_mount::add(context, pod, content, &mount_points(target, mounts), node)?;
                    is_read_only = true;
                    volume
                }
                Source::ExternalFile { is_secret, name, key, mode } => {
                    sub_path = Some((*key).to_owned());
                    is_read_only = true;
                    let items = json!([{"key": key, "path": key, "mode": mode}]);
                    pod.add_volume(name, file_mount::volume_source(*is_secret, name, &items))
                }
            };
            let mut entry = json!({"name": volume, "mountPath": target});
            if is_read_only {
                entry["readOnly"] = json!(true);
            }
            if let Some(sub_path) = sub_path {
                entry["subPath"] = json!(sub_path);
            }
            match options.propagation {
                Some("Bidirectional") if container["securityContext"]["privileged"] != true => {
                    context.warn(node.report("only a privileged container propagates its mounts to the host"));
                    entry["mountPropagation"] = json!("HostToContainer");
                }
                Some(propagation) => entry["mountPropagation"] = json!(propagation),
                None => {}
            }
            push(&mut container["volumeMounts"], entry);
        }
        Ok(claims)
    }

    /// Keeps a pod on its node, and returns the facts for the user's summary.
    pub(super) fn pin(
        &mut self,
        context: &mut Context<'_>,
        pod: &mut Pod,
        group: &Group<'_>,
    ) -> Result<ServiceStorage> {
        let mut storage = ServiceStorage::default();
        let tie = self.ties.get(group.name());
        for mount in group.members.iter().filter_map(|member| self.mounts.get(member.name)).flatten() {
            let path = match &mount.source {
                Source::PerNode { path, .. } => Some(path.as_str()),
                _ => project_claim::data_path(mount),
            };
            let Some(path) = path else { continue };
            storage.host_paths.insert(path.to_owned());
            if self.choices.of(Path::new(path)) == Some(Choice::Host) {
                storage.excluded_paths.insert(path.to_owned());
            }
        }
        let volumes = pod.spec.get("volumes").and_then(Value::as_array).into_iter().flatten();
        let copies = volumes.filter_map(|it| it["configMap"]["name"].as_str().or(it["secret"]["secretName"].as_str()));
        storage.copies = copies.map(str::to_owned).collect();

        // No container mounts these claims.
        for name in self.layout.listed.get(group.name()).into_iter().flatten() {
            let claim = &self.layout.claims[name];
            self.claims.list(context, name, claim, group.node())?;
            pod.add_volume(name, json!({"persistentVolumeClaim": {"claimName": name}}));
            let is_here = claim.node.is_some() && claim.node == context.site.local_node;
            if let Some(place) = claim.place.as_ref().filter(|place| is_here && place.files.is_none()) {
                self.project.local_directories.insert(place.directory.clone());
                self.project.separate_directories.extend(claim.is_separate.then(|| place.directory.clone()));
            }
            let is_bound = context.site.claim(name).is_some_and(|existing| existing.is_bound);
            if let Some(node) = claim.node.as_ref().filter(|_| !is_bound) {
                self.project.placements.insert(name.clone(), node.clone());
            }
        }
        let named_node = Constraints::read(group)?.named_node();
        if let Some(node) = named_node {
            storage.node = Some(node.to_owned());
            storage.pinned_by = Some("its constraints".to_owned());
            storage.is_tied_to_node = true;
        }
        let anchor = tie.and_then(|tie| tie.anchor.as_ref());
        if self.layout.unpinned.contains(group.name()) {
            storage.node = storage.node.or_else(|| self.layout.claims[PROJECT_CLAIM].node.clone());
            storage.pinned_by = Some(anchor.map_or("the project's data", |it| &it.subject).to_owned());
            return Ok(storage);
        }
        let Some(anchor) = anchor else { return Ok(storage) };
        match &anchor.pin {
            Pin::Constraints => return Ok(storage),
            Pin::Node(node) => {
                if named_node.is_none() {
                    placement::require_node(pod, node);
                }
                storage.node = Some(node.clone());
            }
            // No container mounts the claim.
            Pin::Claim => {
                self.claims.create(context, PIN_CLAIM, &ClaimRole::Pin, "absolute paths", group.node(), None)?;
                pod.add_volume(PIN_CLAIM, json!({"persistentVolumeClaim": {"claimName": PIN_CLAIM, "readOnly": true}}));
            }
        }
        storage.pinned_by = Some(anchor.subject.clone());
        storage.is_tied_to_node = true;
        Ok(storage)
    }

    /// Returns the claims and their volumes, and the facts that `up` stores.
    pub(super) fn finish(self) -> (Vec<Resource>, ProjectStorage) {
        let resources = self.claims.0.into_values().flat_map(|claim| claim.resources);
        (resources.collect(), self.project)
    }
}

/// The claims that the project creates, by name.
#[derive(Default)]
struct Claims(BTreeMap<String, CreatedClaim>);

struct CreatedClaim {
    /// The name or the path in the file.
    description: String,
    role: ClaimRole,
    resources: Vec<Resource>,
}

impl Claims {
    /// Creates the claim of a mount, unless it is external.
    fn define(&mut self, context: &mut Context<'_>, claim: &Claim<'_>) -> Result<()> {
        let Some(role) = &claim.role else { return Ok(()) };
        self.create(context, &claim.name, role, &claim.description, claim.definition, Some(claim))
    }

    /// Creates the project claim, or the claim of a directory in place.
    fn list(&mut self, context: &mut Context<'_>, name: &str, claim: &ListedClaim, node: &Node) -> Result<()> {
        let role = if name == PROJECT_CLAIM { ClaimRole::Project } else { ClaimRole::Directory };
        let description = claim.place.as_ref().map_or("the project's home", |place| &place.directory);
        self.create(context, name, &role, description, node, None)?;
        for Resource { object, .. } in self.0.get_mut(name).into_iter().flat_map(|created| &mut created.resources) {
            // Nothing is stored in the claim's own directory, so it takes no part of a quota worth naming.
            object["spec"]["resources"]["requests"]["storage"] = json!("1Mi");
            object["spec"]["storageClassName"] = json!(persistent_volume::CLASS);
            let Some(place) = &claim.place else { continue };
            object["metadata"]["annotations"][HOST_PATH] = json!(place.directory);
            if claim.is_separate {
                object["metadata"]["annotations"][SEPARATE] = json!("true");
            }
            if let Some(files) = &place.files {
                object["metadata"]["annotations"][HOST_FILES] = json!(json!(files).to_string());
            }
        }
        Ok(())
    }

    /// Creates a claim on its first use. `mounted` is `None` for a claim that pods only list.
    fn create(
        &mut self,
        context: &mut Context<'_>,
        name: &str,
        role: &ClaimRole,
        description: &str,
        node: &Node,
        mounted: Option<&Claim<'_>>,
    ) -> Result<()> {
        match self.0.get(name) {
            Some(first) if first.description == description && first.role == *role => return Ok(()),
            Some(first) => {
                let error = format!("`{description}` and `{}` both become the volume `{name}`", first.description);
                return Err(node.report(error).hint("rename one of them"));
            }
            None => {}
        }
        // The role decides whether `down -v` deletes the data, so a directory never shares its claim.
        let existing = context.site.claim(name);
        if let Some(existing) = existing.and_then(|claim| claim.role.as_ref())
            && (*existing == ClaimRole::Directory) != (*role == ClaimRole::Directory)
        {
            let error = node.report(format!("`{description}` becomes the volume `{name}`, which holds other data"));
            return Err(error.hint(format!("rename it, or delete persistentvolumeclaim/{name}")));
        }

        let mut resources = Vec::new();
        let mut spec = claim_class::spec(context, name, mounted.and_then(|it| it.replicated_size.as_deref()), node);
        if let Some(Nfs { server, path, options }) = mounted.and_then(|claim| claim.nfs.as_ref()) {
            let volume_name = format!("{}.{name}", context.id.namespace);
            let volume = json!({"spec": {
                "accessModes": ["ReadWriteMany"],
                "capacity": {"storage": DEFAULT_SIZE},
                "claimRef": {"namespace": context.id.namespace, "name": name},
                "mountOptions": options,
                "nfs": {"server": server, "path": path},
                "storageClassName": "",
            }});
            resources.push(context.object("PersistentVolume", &volume_name, None, &node.location, volume)?);
            spec["accessModes"] = json!(["ReadWriteMany"]);
            spec["storageClassName"] = json!("");
            spec["volumeName"] = json!(volume_name);
        }
        let body = json!({"metadata": {"annotations": {ROLE_ANNOTATION: role.to_string()}}, "spec": spec});
        resources.push(context.object("PersistentVolumeClaim", name, None, &node.location, body)?);
        self.0.insert(
            name.to_owned(),
            CreatedClaim { description: description.to_owned(), role: role.clone(), resources },
        );
        Ok(())
    }
}

/// Returns the claims of the top-level `volumes`, also of those that no enabled service mounts.
pub(super) fn declared_volumes(root: &Node) -> Result<ProjectStorage> {
    let mut storage = ProjectStorage::default();
    for (key, definition) in root.entries_of("volumes")? {
        // A copy is read, because the keys of a definition that is never read cause no warnings.
        let definition = definition.clone();
        if let Some(name) = external_name(key, &definition)? {
            storage.external_volumes.insert(dns_label(name));
            continue;
        }
        let name = definition.text_of("name")?.unwrap_or(key);
        let claim = dns_label(name);
        // The services of two profiles would share it, although no conversion sees both.
        if let Some(other) = storage.volume_names.insert(claim.clone(), name.to_owned()).filter(|other| other != name) {
            let error = definition.report(format!("`{other}` and `{name}` both become the volume `{claim}`"));
            return Err(error.hint("rename one of them"));
        }
        storage.named_volumes.insert(claim);
    }
    Ok(storage)
}

/// Returns the relative paths of the files that create the mount points inside `target`.
fn mount_points(target: &str, mounts: &[Mount<'_>]) -> Vec<String> {
    let inner = mounts.iter().filter_map(|mount| Some((mount.target.strip_prefix(target)?.strip_prefix('/')?, mount)));
    let placeholder = |(path, mount): (&str, &Mount<'_>)| match &mount.source {
        Source::Files(content) if !content.is_directory => path.to_owned(),
        Source::ExternalFile { .. } => path.to_owned(),
        _ if mount.options.is_file => path.to_owned(),
        _ => format!("{path}/.keep"),
    };
    inner.map(placeholder).collect()
}

fn warn_about_image_files(context: &mut Context<'_>, member: &Member<'_>) {
    let warning = member.node.report(
        "only `quorate compose up` copies an image's files into a new volume, and keeps the data of an image's VOLUME",
    );
    context.warn_manifests_once(warning);
}
