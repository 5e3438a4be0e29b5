//! Volumes of pods, the project's claims, and the pinning of services to the node with their data.
//!
//! A claim pins its pods to one node. A path on the host does not, and two claims can be bound to
//! different nodes before a pod needs both. Such services therefore share one more, empty claim.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use serde_json::{Value, json};

use super::{
    container::escape,
    context::{Context, push},
    file_mount,
    graph::{Group, Member},
    mounts::{Mount, Nfs, Source},
    placement,
    pod::Pod,
    workload::{Controller, Replication},
};
use crate::{
    diagnostic::Result,
    names::dns_label,
    node::Node,
    project::{Resource, VolumeCopy},
};

/// The claim that keeps services on one node.
const PIN_CLAIM: &str = "compose-node";

/// The requested size of every claim. The default storage class does not enforce it.
const CLAIM_SIZE: &str = "1Gi";

/// The directory for the volumes of global services, which Swarm creates on each node.
const PER_NODE_VOLUMES: &str = "/var/lib/quorate-compose";

/// Host paths that every node has, and that hold no data of a service.
const SYSTEM_PATHS: &str = "/dev /etc/localtime /etc/machine-id /etc/os-release /etc/ssl/certs /etc/timezone \
    /lib/modules /proc /run /sys /usr /var/lib/docker /var/log /var/run";

/// Copies each directory to the volume named after it, unless the volume has files.
const COPY_SCRIPT: &str = r#"while [ $# -gt 0 ]; do
  if [ -d "$1" ] && [ -z "$(ls -A "$2")" ]; then cp -a "$1/." "$2/" || exit; fi
  shift 2
done"#;

/// A claim and the path at which a container mounts it.
pub(super) struct CopyTarget {
    claim: String,
    volume: String,
    path: String,
}

pub(super) struct Storage {
    /// The services that use [`PIN_CLAIM`].
    pinned: BTreeSet<String>,
    /// The origin and the objects of each claim, by its name.
    claims: BTreeMap<String, (String, Vec<Resource>)>,
}

impl Storage {
    pub(super) fn new<'a>(services: impl Iterator<Item = (&'a Group<'a>, Vec<Mount<'a>>, &'a Replication)>) -> Self {
        /// Services that are connected by their claims.
        #[derive(Default)]
        struct Component {
            services: Vec<String>,
            /// The claims of each service.
            claims: Vec<BTreeSet<String>>,
            has_host_data: bool,
            selects_nodes: bool,
        }
        let mut components: Vec<Component> = Vec::new();
        for (group, mounts, _) in services.filter(|(.., it)| it.controller != Controller::DaemonSet) {
            let claims: BTreeSet<_> = mounts.iter().filter_map(local_claim).map(str::to_owned).collect();
            let (connected, others): (Vec<_>, _) =
                components.into_iter().partition(|it| it.claims.iter().any(|other| !other.is_disjoint(&claims)));
            let mut merged = Component {
                services: vec![group.name().to_owned()],
                claims: vec![claims],
                has_host_data: mounts.iter().any(is_host_data),
                selects_nodes: placement::selects_nodes(group.node()),
            };
            for component in connected {
                merged.services.extend(component.services);
                merged.claims.extend(component.claims);
                merged.has_host_data |= component.has_host_data;
                merged.selects_nodes |= component.selects_nodes;
            }
            components = others;
            components.push(merged);
        }
        components.retain(|it| {
            let has_common_claim = it.claims[0].iter().any(|claim| it.claims.iter().all(|own| own.contains(claim)));
            !it.selects_nodes && (it.has_host_data || it.services.len() > 1 && !has_common_claim)
        });
        Self { pinned: components.into_iter().flat_map(|it| it.services).collect(), claims: BTreeMap::new() }
    }

    /// Adds a container's mounts and their volumes. Returns the claims to populate from its image.
    pub(super) fn mount(
        &mut self,
        context: &mut Context<'_>,
        pod: &mut Pod,
        container: &mut Value,
        mounts: &[Mount<'_>],
        replication: &Replication,
    ) -> Result<Vec<CopyTarget>> {
        let mut copies = Vec::new();
        if let Some(mount) = mounts.iter().find(|mount| is_host_data(mount) && self.pinned.contains(&pod.service)) {
            let warning = mount.node.report("absolute paths refer to the node on which the project first runs");
            context.warn(warning.hint("with several nodes, select one with `deploy.placement.constraints`"));
        }
        let is_global = replication.controller == Controller::DaemonSet;
        for mount in mounts {
            let Mount { source, target, options, node } = mount;
            let (mut sub_path, mut is_read_only) = (options.sub_path.map(str::to_owned), options.is_read_only);
            let volume = match source {
                Source::Anonymous(name) if is_global || replication.replicas > 1 => {
                    context.warn(node.report("an anonymous volume of several replicas starts empty in each pod"));
                    pod.add_volume(name, json!({"emptyDir": {}}))
                }
                Source::Claim { name, nfs: None, .. } if is_global => {
                    let path = format!("{PER_NODE_VOLUMES}/{}/{name}", context.id.namespace);
                    context.warn(
                        node.report(format!("in global mode, the volume is {path} on each node, and is never deleted")),
                    );
                    pod.add_volume(name, json!({"hostPath": {"path": path, "type": "DirectoryOrCreate"}}))
                }
                Source::Claim { name, .. } | Source::Anonymous(name) => {
                    match source {
                        Source::Claim { origin, definition, nfs, .. } => {
                            self.define(context, name, origin, definition, nfs.as_ref())?;
                        }
                        _ => self.define(context, name, target, node, None)?,
                    }
                    let volume = pod.add_volume(name, json!({"persistentVolumeClaim": {"claimName": name}}));
                    if !options.skips_copy && sub_path.is_none() {
                        copies.push(CopyTarget { claim: name.clone(), volume: volume.clone(), path: target.clone() });
                    }
                    volume
                }
                Source::ExternalClaim(name) => {
                    pod.add_volume(name, json!({"persistentVolumeClaim": {"claimName": name}}))
                }
                Source::Host(path) => {
                    if path.ends_with("/docker.sock") {
                        context.warn(node.report("the Docker socket shows only the containers of the pod's own node"));
                    }
                    pod.add_volume(&format!("host{path}"), json!({"hostPath": {"path": path}}))
                }
                Source::Memory(size) => {
                    let mut source = json!({"emptyDir": {"medium": "Memory"}});
                    if let Some(size) = size.as_ref().filter(|size| *size != "0") {
                        source["emptyDir"]["sizeLimit"] = json!(size);
                    }
                    pod.add_volume(&format!("tmpfs{target}"), source)
                }
                Source::Files(content) => {
                    let volume;
                    (volume, sub_path) = file_mount::add(context, pod, content, &mount_points(target, mounts), node)?;
                    is_read_only = true;
                    volume
                }
                Source::ExternalFile { is_secret, name, key, mode } => {
                    (sub_path, is_read_only) = (Some((*key).to_owned()), true);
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
        Ok(copies)
    }

    /// Adds [`PIN_CLAIM`] to a pod that needs it. No container mounts it.
    pub(super) fn pin(&mut self, context: &mut Context<'_>, pod: &mut Pod, group: &Group<'_>) -> Result<()> {
        if self.pinned.contains(group.name()) {
            self.define(context, PIN_CLAIM, "absolute paths", group.node(), None)?;
            pod.add_volume(PIN_CLAIM, json!({"persistentVolumeClaim": {"claimName": PIN_CLAIM, "readOnly": true}}));
        }
        Ok(())
    }

    /// Creates a claim on its first use.
    fn define(
        &mut self,
        context: &mut Context<'_>,
        name: &str,
        origin: &str,
        node: &Node,
        nfs: Option<&Nfs<'_>>,
    ) -> Result<()> {
        match self.claims.get(name) {
            Some((first, _)) if first == origin => return Ok(()),
            Some((first, _)) => {
                let error = node.report(format!("`{origin}` and `{first}` both become the volume `{name}`"));
                return Err(error.hint("rename one of them"));
            }
            None => {}
        }
        let mut resources = Vec::new();
        let mut spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": CLAIM_SIZE}}});
        if let Some(Nfs { server, path, options }) = nfs {
            let volume_name = format!("{}.{name}", context.id.namespace);
            let volume = json!({"spec": {
                "accessModes": ["ReadWriteMany"],
                "capacity": {"storage": CLAIM_SIZE},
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
        resources.push(context.object("PersistentVolumeClaim", name, None, &node.location, json!({"spec": spec}))?);
        self.claims.insert(name.to_owned(), (origin.to_owned(), resources));
        Ok(())
    }

    pub(super) fn into_resources(self) -> Vec<Resource> {
        self.claims.into_values().flat_map(|(_, resources)| resources).collect()
    }
}

/// Returns the claim of a mount if it is local to a node.
fn local_claim<'a>(mount: &'a Mount<'_>) -> Option<&'a str> {
    match &mount.source {
        Source::Claim { name, nfs: None, .. } | Source::Anonymous(name) | Source::ExternalClaim(name) => Some(name),
        _ => None,
    }
}

fn is_host_data(mount: &Mount<'_>) -> bool {
    let is_system =
        |path: &str| path == "/" || SYSTEM_PATHS.split(' ').any(|system| Path::new(path).starts_with(system));
    matches!(&mount.source, Source::Host(path) if !is_system(path))
}

/// Returns the relative paths of the files that create the mount points inside `target`.
fn mount_points(target: &str, mounts: &[Mount<'_>]) -> Vec<String> {
    let inner = mounts.iter().filter_map(|mount| Some((mount.target.strip_prefix(target)?.strip_prefix('/')?, mount)));
    let placeholder = |(path, mount): (&str, &Mount<'_>)| match &mount.source {
        Source::Files(content) if !content.is_directory() => path.to_owned(),
        Source::ExternalFile { .. } => path.to_owned(),
        _ => format!("{path}/.keep"),
    };
    inner.map(placeholder).collect()
}

/// Returns the pod that populates a container's new volumes. It has the claims and the node affinity
/// of the service, because it decides the node to which the claims are bound.
pub(super) fn volume_copy(
    context: &mut Context<'_>,
    pod: &Pod,
    member: &Member<'_>,
    image: &str,
    targets: &[CopyTarget],
) -> Result<Option<VolumeCopy>> {
    if targets.is_empty() {
        return Ok(None);
    }
    let mut command = vec!["sh".to_owned(), "-c".to_owned(), escape(COPY_SCRIPT), "sh".to_owned()];
    let mut mounts = Vec::new();
    for (index, target) in targets.iter().enumerate() {
        let path = format!("/.quorate-volumes/{index}");
        mounts.push(json!({"name": target.volume, "mountPath": path}));
        command.extend([escape(&target.path), path]);
    }
    let containers = pod.spec["containers"].as_array().into_iter().flatten();
    let own = containers.filter(|container| container["name"] == member.label);
    let volumes = pod.spec["volumes"].as_array().into_iter().flatten();
    let mut spec = json!({
        "automountServiceAccountToken": false,
        "restartPolicy": "Never",
        "terminationGracePeriodSeconds": 1,
        "volumes": volumes.filter(|volume| volume.get("persistentVolumeClaim").is_some()).collect::<Vec<_>>(),
    });
    for original in own {
        let mut container = json!({
            "name": "copy",
            "image": image,
            "imagePullPolicy": original["imagePullPolicy"],
            "command": command,
            "securityContext": {"runAsUser": 0},
            "terminationMessagePolicy": "FallbackToLogsOnError",
            "volumeMounts": mounts,
        });
        if let Some(resources) = original.get("resources") {
            container["resources"] = resources.clone();
        }
        spec["containers"] = json!([container]);
    }
    if let Some(affinity) = pod.spec["affinity"].get("nodeAffinity") {
        spec["affinity"]["nodeAffinity"] = affinity.clone();
    }
    let warning = member.node.report("only `quorate compose up` copies an image's files into a new volume");
    if context.manifest_warnings.iter().all(|other| other.message != warning.message) {
        context.manifest_warnings.push(warning);
    }
    let name = dns_label(&format!("{}-volume-copy", member.label));
    let pod = context.object("Pod", &name, None, &member.node.location, json!({"spec": spec}))?;
    Ok(Some(VolumeCopy { claims: targets.iter().map(|target| target.claim.clone()).collect(), pod }))
}
