//! Pinning of services to the node that has their data, their devices or their addresses.
//!
//! Services that share claims form a component, which runs on one node. Data decides that node, and a
//! conflict is an error. Devices and addresses decide only if no data does. The pin is a node affinity
//! if the node is known, and otherwise the project's empty claim, which remembers where it first ran.
//!
//! Invariant: an unchanged project gets the pins that it has, so that `up` restarts nothing.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use super::{
    context::Context,
    directories::{Local, move_hint},
    graph::Group,
    host_path::{self, PathClass},
    mount_source::{Claim, Mount, Source},
    placement::Constraints,
    ports::{Port, Publication},
};
use crate::{
    cluster::{ANY_PATH, Cluster, MountRecord, PIN_CLAIM, PROJECT_CLAIM, Pin},
    diagnostic::{Diagnostic, Result},
    node::Node,
    project::ClaimOrigin,
};

/// A service that is not global.
pub(super) struct Workload<'a> {
    pub(super) group: &'a Group<'a>,
    pub(super) mounts: Vec<Mount<'a>>,
    pub(super) ports: Vec<Port<'a>>,
    pub(super) replicas: u16,
    pub(super) constraints: Constraints<'a>,
}

/// A reason for a pin.
#[derive(Debug, Clone)]
pub(super) struct Anchor<'a> {
    pub(super) pin: Pin,
    /// The thing that is on the node, such as "the volume `data`".
    pub(super) subject: String,
    origin: &'a Node,
}

/// What ties a service, and those with which it shares claims, to a node.
#[derive(Debug, Clone)]
pub(super) struct Tie<'a> {
    /// The pin that it needs besides its claims.
    pub(super) anchor: Option<Anchor<'a>>,
    /// The node that the pin or the claims select, if that is known.
    pub(super) node: Option<String>,
    /// The names of all services that must run on that node with it, and its own.
    pub(super) component: Vec<String>,
    /// Whether one of their claims has a volume.
    pub(super) is_bound: bool,
    /// Whether one of their claims cannot fail over.
    pub(super) has_local_claim: bool,
    /// Whether they use something that another machine could not supply, such as a device.
    pub(super) needs_machine: bool,
    /// Whether they use something that any machine has, and must be near the rest of the project for it.
    pub(super) needs_company: bool,
}

/// Something other than data that a service uses on its machine.
struct Need<'a> {
    kind: NeedKind,
    subject: String,
    origin: &'a Node,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum NeedKind {
    Device,
    /// A system path, or an address other than loopback.
    Machine,
    Loopback,
    DockerSocket,
    /// The host's network, through which the service reaches the project's loopback ports.
    HostNetwork,
}

/// Services that are connected by their claims.
struct Component<'a, 'b> {
    workloads: Vec<&'b Workload<'a>>,
    /// The claims that are local to a node, by name.
    claims: BTreeMap<&'b str, &'b Claim<'a>>,
    needs: Vec<Need<'a>>,
}

impl Component<'_, '_> {
    fn has_need(&self, kind: NeedKind) -> bool {
        self.needs.iter().any(|need| need.kind == kind)
    }

    fn selects_nodes(&self) -> bool {
        self.workloads.iter().any(|workload| workload.constraints.selects_nodes())
    }
}

struct Planner<'a, 'b> {
    /// An empty one for a conversion without a cluster.
    cluster: &'b Cluster,
    local_node: Option<&'b str>,
    workloads: &'b [Workload<'a>],
    record: &'b mut MountRecord,
    /// The pin of the first service that has a loopback port.
    loopback: Option<Pin>,
}

/// Returns the tie of each service, and updates the record's paths and services.
pub(super) fn plan<'a>(
    context: &mut Context<'_>,
    workloads: &[Workload<'a>],
    record: &mut MountRecord,
) -> Result<BTreeMap<String, Tie<'a>>> {
    let site = context.site;
    let no_cluster = Cluster::default();
    let cluster = site.cluster.as_ref().unwrap_or(&no_cluster);
    let mut planner = Planner { cluster, local_node: site.local_node.as_deref(), workloads, record, loopback: None };
    planner.update_record(context);

    let mut components = planner.components(context)?;
    // New services and those on the host's network follow the loopback ports that are deployed.
    components.sort_by_key(|component| {
        let is_new = component.workloads.iter().all(|workload| !cluster.services.contains_key(workload.group.name()));
        (component.has_need(NeedKind::HostNetwork), is_new)
    });
    let mut ties = BTreeMap::new();
    for component in &components {
        let tie = planner.place(context, component)?;
        for name in &tie.component {
            planner.record.services.remove(name);
            if let Some(anchor) = &tie.anchor {
                planner.record.services.insert(name.clone(), anchor.pin.clone());
            }
            ties.insert(name.clone(), tie.clone());
        }
    }
    planner.record.host_paths.remove(ANY_PATH);
    planner.record.is_released = false;
    Ok(ties)
}

impl<'a, 'b> Planner<'a, 'b> {
    /// Adds the paths that only the cluster's objects tell, and drops those that this node takes over.
    fn update_record(&mut self, context: &Context<'_>) {
        let cluster = self.cluster;
        let has_old_pin_claim = cluster.claims.get(PIN_CLAIM).is_some_and(|claim| claim.is_own && claim.role.is_none());
        if cluster.record.is_none() && cluster.services.is_empty() && has_old_pin_claim {
            self.record.host_paths = MountRecord::of_pin_claim().host_paths;
        }
        if self.record.is_released && self.local_node.is_some() {
            let paths = self.record.host_paths.keys();
            let taken: Vec<String> = paths.filter(|path| self.has_local_files(context, path)).cloned().collect();
            self.record.host_paths.retain(|path, _| !taken.iter().any(|parent| Path::new(path).starts_with(parent)));
        }
        for (name, service) in &cluster.services {
            let follows_project_claim = service.claims.contains(PROJECT_CLAIM);
            if follows_project_claim || matches!(self.record.services.get(name), Some(Pin::Node(_) | Pin::Claim)) {
                continue;
            }
            let pin = match &service.node {
                _ if service.claims.contains(PIN_CLAIM) => Pin::Claim,
                Some(node) => Pin::Node(node.clone()),
                None => continue,
            };
            let is_data = |path: &&String| host_path::classify(path) == PathClass::Data;
            let paths: Vec<&String> = service.host_paths.iter().filter(is_data).collect();
            for path in &paths {
                self.record.host_paths.entry((*path).clone()).or_default().insert(pin.clone());
            }
            if !paths.is_empty() || pin == Pin::Claim {
                self.record.services.entry(name.clone()).or_insert(pin);
            }
        }
    }

    fn components(&self, context: &Context<'_>) -> Result<Vec<Component<'a, 'b>>> {
        let workloads = self.workloads;
        let has_loopback_port = workloads.iter().flat_map(|workload| &workload.ports).any(is_on_loopback);
        let mut components: Vec<Component<'a, 'b>> = Vec::new();
        for workload in workloads {
            let mut merged = Component {
                workloads: vec![workload],
                claims: self.local_claims(workload),
                needs: needs(context, workload, has_loopback_port)?,
            };
            let is_connected =
                |other: &Component<'a, 'b>| merged.claims.keys().any(|name| other.claims.contains_key(name));
            let (connected, others): (Vec<_>, Vec<_>) = components.into_iter().partition(is_connected);
            for component in connected {
                merged.workloads.extend(component.workloads);
                merged.claims.extend(component.claims);
                merged.needs.extend(component.needs);
            }
            components = others;
            components.push(merged);
        }
        Ok(components)
    }

    fn local_claims(&self, workload: &'b Workload<'a>) -> BTreeMap<&'b str, &'b Claim<'a>> {
        let mut claims = BTreeMap::new();
        for mount in &workload.mounts {
            let Source::Claim(claim) = &mount.source else { continue };
            let is_shared = self.cluster.claims.get(&claim.name).is_some_and(|existing| existing.is_shared);
            if claim.nfs.is_none() && !is_shared {
                claims.insert(claim.name.as_str(), claim);
            }
        }
        claims
    }

    fn place(&mut self, context: &mut Context<'_>, component: &Component<'a, 'b>) -> Result<Tie<'a>> {
        let bound = self.bound_claims(component);
        let paths = self.place_paths(context, component, &bound)?;
        self.check(context, component, &paths, &bound)?;
        // A node affinity is the most precise pin, and the other anchors agree with it.
        let anchor = match paths.into_iter().min_by(|one, other| one.pin.cmp(&other.pin)) {
            Some(anchor) => Some(anchor),
            None => self.place_without_paths(component, &bound),
        };
        let pin = anchor.as_ref().or(bound.first()).map(|anchor| anchor.pin.clone());
        self.warn_about_needs(context, component, pin.as_ref());
        let node = pin.as_ref().and_then(|pin| self.node_of(pin)).map(str::to_owned);
        if self.loopback.is_none() && component.has_need(NeedKind::Loopback) {
            self.loopback = pin.filter(|pin| *pin != Pin::Constraints);
        }
        let is_local = |claim: &&Claim<'a>| claim.replicated_size.is_none() && !self.is_replicated(&claim.name);
        Ok(Tie {
            anchor,
            node,
            component: component.workloads.iter().map(|workload| workload.group.name().to_owned()).collect(),
            is_bound: self.has_bound_claim(component),
            has_local_claim: component.claims.values().any(is_local),
            needs_machine: component.has_need(NeedKind::Device) || component.has_need(NeedKind::Machine),
            needs_company: component.has_need(NeedKind::Loopback) || component.has_need(NeedKind::HostNetwork),
        })
    }

    /// Returns the anchors of the claims whose node is known.
    fn bound_claims(&self, component: &Component<'a, 'b>) -> Vec<Anchor<'a>> {
        let anchor = |claim: &&Claim<'a>| {
            let node = self.cluster.claims.get(&claim.name)?.node.clone()?;
            Some(Anchor {
                pin: Pin::Node(node),
                subject: format!("the volume `{}`", claim.name),
                origin: claim.definition,
            })
        };
        let mut anchors: Vec<_> = component.claims.values().filter_map(anchor).collect();
        if anchors.is_empty() {
            anchors.extend(self.project_anchor(component));
        }
        anchors
    }

    /// Returns the anchor of services that have followed the project's data, and may stay with it.
    fn project_anchor(&self, component: &Component<'a, 'b>) -> Option<Anchor<'a>> {
        let pin = Pin::Node(self.cluster.claims.get(PROJECT_CLAIM)?.node.clone()?);
        let follower = component.workloads.iter().find(|workload| {
            self.cluster.services.get(workload.group.name()).is_some_and(|it| it.claims.contains(PROJECT_CLAIM))
        })?;
        let anchor = Anchor { pin, subject: "the project's data".to_owned(), origin: follower.group.node() };
        self.suits_all(component, &anchor.pin).then_some(anchor)
    }

    fn has_bound_claim(&self, component: &Component<'a, 'b>) -> bool {
        component.claims.keys().any(|name| self.cluster.claims.get(*name).is_some_and(|claim| claim.is_bound))
    }

    /// Returns whether a claim follows its pods to another node, instead of keeping them in place.
    fn is_replicated(&self, claim: &str) -> bool {
        self.cluster.claims.get(claim).is_some_and(|existing| existing.replicated_class.is_some())
    }

    fn has_replicated_claim(&self, component: &Component<'a, 'b>) -> bool {
        component.claims.keys().any(|name| self.is_replicated(name))
    }

    /// Returns an anchor for each bind mount of a node's data.
    fn place_paths(
        &mut self,
        context: &mut Context<'_>,
        component: &Component<'a, 'b>,
        bound: &[Anchor<'a>],
    ) -> Result<Vec<Anchor<'a>>> {
        let anchor = |pin: Pin, path: &str, origin: &'a Node| Anchor { pin, subject: path.to_owned(), origin };
        let mut anchors = Vec::new();
        let mut new_paths = Vec::new();
        for &workload in &component.workloads {
            for mount in &workload.mounts {
                match &mount.source {
                    Source::Host { path, node: Some(node) } => {
                        anchors.push(anchor(Pin::Node(node.clone()), path, mount.node));
                    }
                    Source::Host { path, node: None } if host_path::classify(path) == PathClass::Data => {
                        let Some(pin) = self.deployed_pin(workload, path) else {
                            new_paths.push((workload, path, mount.node));
                            continue;
                        };
                        if self.is_elsewhere(&pin) && !workload.constraints.selects_nodes() {
                            let warning =
                                format!("{path} remains on {}, so the files here are not used", self.describe(&pin));
                            let warning = mount.node.report(warning).hint(move_hint(context));
                            context.warn(warning);
                        }
                        self.record_path(path, &pin);
                        anchors.push(anchor(pin, path, mount.node));
                    }
                    _ => {}
                }
            }
        }
        // A path that has files here decides for those that do not.
        new_paths.sort_by_key(|(_, path, _)| !self.has_local_files(context, path));
        for (workload, path, origin) in new_paths {
            let settled = anchors.iter().chain(bound).map(|anchor| &anchor.pin).find(|pin| **pin != Pin::Constraints);
            let pin = match self.new_path_pin(context, component, workload, path, settled) {
                Some(pin) => pin,
                None => self.unknown_node_pin(context, path, origin)?,
            };
            self.record_path(path, &pin);
            anchors.push(anchor(pin, path, origin));
        }
        Ok(anchors)
    }

    fn record_path(&mut self, path: &str, pin: &Pin) {
        if *pin != Pin::Constraints {
            self.record.host_paths.entry(path.to_owned()).or_default().insert(pin.clone());
        }
    }

    fn has_local_files(&self, context: &Context<'_>, path: &str) -> bool {
        self.local_node.is_some() && Local::inspect(context.files, Path::new(path)).has_files()
    }

    /// Returns the pin with which an absolute path, its parent or its child has been mounted.
    fn deployed_pin(&self, workload: &Workload<'a>, path: &str) -> Option<Pin> {
        let constraints = &workload.constraints;
        let own = self.record.services.get(workload.group.name());
        // As in Swarm, each replica uses the path of the node that the constraints select for it.
        let selects_several = constraints.selects_nodes() && constraints.named_node().is_none();
        if selects_several && (workload.replicas > 1 || own == Some(&Pin::Constraints)) {
            return Some(Pin::Constraints);
        }
        let overlaps = |other: &str| Path::new(other).starts_with(path) || Path::new(path).starts_with(other);
        let related = self.record.host_paths.iter().filter(|(other, _)| overlaps(other));
        let exact = self.record.host_paths.get(path);
        let mut pins: Vec<&Pin> = exact.into_iter().chain(related.map(|(_, pins)| pins)).flatten().collect();
        // Without its claim, that pin would select a new node.
        pins.retain(|pin| **pin != Pin::Claim || self.cluster.claims.contains_key(PIN_CLAIM));
        let pin = match own.filter(|own| pins.contains(own)) {
            Some(own) => own,
            // Services that select different nodes use different directories of the same name.
            None => pins.into_iter().find(|pin| !constraints.selects_nodes() || self.suits(workload, pin))?,
        };
        Some(pin.clone())
    }

    /// Returns the pin for an absolute path that is not deployed, unless nothing tells its node.
    fn new_path_pin(
        &self,
        context: &Context<'_>,
        component: &Component<'a, 'b>,
        workload: &Workload<'a>,
        path: &str,
        settled: Option<&Pin>,
    ) -> Option<Pin> {
        let local = self.local_node.map(|node| Pin::Node(node.to_owned()));
        if let Some(local) = local.as_ref().filter(|_| self.has_local_files(context, path)) {
            // The user means these files, unless they are meant for another service.
            let is_for_other = self.workloads.iter().any(|other| mounts_path(other, path) && self.suits(other, local));
            if self.suits(workload, local) || !is_for_other {
                return Some(local.clone());
            }
        }
        if let Some(pin) = settled {
            return Some(pin.clone());
        }
        if let Some(node) = component.workloads.iter().find_map(|workload| workload.constraints.named_node()) {
            return Some(Pin::Node(node.to_owned()));
        }
        // A claim whose node is unknown already keeps the component in place.
        if self.has_bound_claim(component) && !self.has_replicated_claim(component) {
            return Some(Pin::Constraints);
        }
        let recorded = self.record.services.get(workload.group.name());
        let pin = recorded.into_iter().chain(&local).find(|pin| self.suits_all(component, pin));
        pin.cloned().or_else(|| component.selects_nodes().then_some(Pin::Constraints))
    }

    /// Returns the pin for an absolute path that could be on any node.
    fn unknown_node_pin(&self, context: &mut Context<'_>, path: &str, origin: &Node) -> Result<Pin> {
        const HINT: &str = "run `quorate compose up` on that node, or add the constraint `node.hostname == NODE` to \
            `deploy.placement.constraints`";
        if self.cluster.node_count > 1 {
            return Err(origin.report(format!("{path} is a path of a node, and nothing tells which one")).hint(HINT));
        }
        if context.site.cluster.is_none() {
            context.warn(origin.report("absolute paths refer to the node on which the project first runs").hint(HINT));
        }
        Ok(Pin::Claim)
    }

    /// Checks that all data of a component is on one node, and that its constraints allow that node.
    fn check(
        &self,
        context: &Context<'_>,
        component: &Component<'a, 'b>,
        paths: &[Anchor<'a>],
        bound: &[Anchor<'a>],
    ) -> Result<()> {
        let mut anchors = paths.iter().chain(bound).filter(|anchor| anchor.pin != Pin::Constraints);
        let Some(first) = anchors.next() else { return Ok(()) };
        let place = self.describe(&first.pin);
        // A new pin claim is bound wherever the other anchors put its first pod.
        let is_open =
            |pin: &Pin| *pin == Pin::Claim && !self.cluster.claims.get(PIN_CLAIM).is_some_and(|it| it.is_bound);
        let conflicts = |other: &&Anchor<'a>| {
            !is_open(&first.pin) && !is_open(&other.pin) && self.node_of(&other.pin) != self.node_of(&first.pin)
        };
        if let Some(other) = anchors.find(conflicts) {
            let names: Vec<_> = component.workloads.iter().map(|workload| workload.group.name()).collect();
            let error = first.origin.report(format!(
                "{} is on {place} and {} is on {}, but {} must run on one node",
                first.subject,
                other.subject,
                self.describe(&other.pin),
                names.join(", ")
            ));
            return Err(error.hint("run `up` on the node that has the data, or mount small files with `:ro`"));
        }
        let excluded =
            |workload: &&&Workload<'a>| self.node_of(&first.pin).is_some() && !self.suits(workload, &first.pin);
        match component.workloads.iter().find(excluded) {
            Some(workload) => Err(excluded_error(context, workload, first, &place, paths.is_empty())),
            None => Ok(()),
        }
    }

    /// Returns the anchor of a component that mounts no data of a node.
    fn place_without_paths(&self, component: &Component<'a, 'b>, bound: &[Anchor<'a>]) -> Option<Anchor<'a>> {
        // Without a common claim, two claims can be bound to different nodes before a pod needs both.
        let mut common: BTreeSet<&str> = component.claims.keys().copied().collect();
        for &workload in &component.workloads {
            let own = self.local_claims(workload);
            common.retain(|name| own.contains_key(name));
        }
        let can_split = component.workloads.len() > 1 && common.is_empty();
        let (subject, origin) = match (component.needs.first(), component.claims.values().next()) {
            (Some(need), _) => (need.subject.clone(), need.origin),
            (None, Some(claim)) if can_split => ("the volumes that it shares".to_owned(), claim.definition),
            _ => return None,
        };

        let is_settled = self.has_bound_claim(component);
        let settled = bound.first().map(|anchor| anchor.pin.clone()).or_else(|| self.node_with_image_data(component));
        let usable = |pin: &&Pin| {
            let node = self.node_of(pin);
            let agrees = node.is_none() || settled.as_ref().is_none_or(|settled| self.node_of(settled) == node);
            let exists = node.is_none_or(|node| self.cluster.nodes.is_empty() || self.cluster.nodes.contains_key(node));
            agrees && exists && self.suits_all(component, pin)
        };
        let local = self.local_node.filter(|_| !component.needs.is_empty()).map(|node| Pin::Node(node.to_owned()));
        let recorded =
            component.workloads.iter().filter_map(|workload| self.record.services.get(workload.group.name()));
        // The pin claim chose an arbitrary node. This one is better, unless data is there.
        let mut recorded = recorded.filter(|pin| **pin != Pin::Claim || local.is_none() || is_settled);
        let recorded = recorded.find(usable);

        let pin = if is_settled || settled.is_some() {
            // The claims keep the component in place. Only new claims and replicated ones need help.
            let needs_pin = can_split || self.has_replicated_claim(component);
            recorded.cloned().or_else(|| settled.clone().filter(|_| needs_pin))?
        } else {
            let ports = self.loopback.as_ref().filter(|_| component.has_need(NeedKind::HostNetwork));
            let other_ports = self.loopback.as_ref().filter(|_| component.has_need(NeedKind::Loopback));
            let needs_company = component.has_need(NeedKind::Loopback) || component.has_need(NeedKind::HostNetwork);
            let shared = (can_split || needs_company).then_some(Pin::Claim);
            // A port that release 0.2 published stays where its clients are.
            let deployed =
                component.workloads.iter().find_map(|workload| self.cluster.services.get(workload.group.name()));
            let is_published = self.cluster.record.is_none() && component.has_need(NeedKind::Loopback);
            let running = deployed.filter(|_| is_published).and_then(|service| service.node.clone()).map(Pin::Node);
            let candidates = [ports, recorded, local.as_ref(), running.as_ref(), other_ports, shared.as_ref()];
            candidates.into_iter().flatten().find(usable)?.clone()
        };
        Some(Anchor { pin, subject, origin })
    }

    /// Returns the node of a running service whose anonymous volume is about to become a claim.
    fn node_with_image_data(&self, component: &Component<'a, 'b>) -> Option<Pin> {
        component.workloads.iter().find_map(|&workload| {
            let deployed = self.cluster.services.get(workload.group.name())?;
            let is_new = |claim: &&Claim<'a>| {
                matches!(claim.origin, ClaimOrigin::Anonymous { .. }) && !deployed.claims.contains(&claim.name)
            };
            let has_new_claim = self.local_claims(workload).values().any(is_new);
            deployed.node.clone().filter(|_| has_new_claim).map(Pin::Node)
        })
    }

    fn warn_about_needs(&self, context: &mut Context<'_>, component: &Component<'a, 'b>, pin: Option<&Pin>) {
        if component.selects_nodes() {
            return;
        }
        for Need { kind, subject, origin } in &component.needs {
            match pin {
                Some(pin) if self.is_elsewhere(pin) => {
                    let warning = format!("the service stays on {}, and uses {subject} there", self.describe(pin));
                    context.warn(origin.report(warning));
                }
                None | Some(Pin::Claim) if *kind == NeedKind::Device && self.cluster.node_count > 1 => {
                    let warning = origin.report(format!("nothing tells which node has {subject}"));
                    context.warn(
                        warning.hint("run `quorate compose up` on that node, or add a `node.hostname` constraint"),
                    );
                }
                _ => {}
            }
        }
    }

    fn node_of<'c>(&'c self, pin: &'c Pin) -> Option<&'c str> {
        match pin {
            Pin::Node(node) => Some(node.as_str()),
            Pin::Claim => self.cluster.claims.get(PIN_CLAIM)?.node.as_deref(),
            Pin::Constraints => None,
        }
    }

    fn describe(&self, pin: &Pin) -> String {
        self.node_of(pin).map_or_else(|| format!("the node of the volume `{PIN_CLAIM}`"), |node| format!("node {node}"))
    }

    /// Returns whether this machine is a node, and a pin is known to select another one.
    fn is_elsewhere(&self, pin: &Pin) -> bool {
        self.local_node.zip(self.node_of(pin)).is_some_and(|(local, node)| local != node)
    }

    /// Returns whether a service's constraints allow the node of a pin.
    fn suits(&self, workload: &Workload<'a>, pin: &Pin) -> bool {
        let constraints = &workload.constraints;
        match (self.node_of(pin), pin) {
            (Some(node), _) => constraints.allows(node, self.cluster.nodes.get(node)),
            (None, Pin::Claim) => !constraints.selects_nodes(),
            (None, _) => false,
        }
    }

    fn suits_all(&self, component: &Component<'a, 'b>, pin: &Pin) -> bool {
        component.workloads.iter().all(|workload| self.suits(workload, pin))
    }
}

fn excluded_error(
    context: &Context<'_>,
    workload: &Workload<'_>,
    anchor: &Anchor<'_>,
    place: &str,
    is_claim: bool,
) -> Diagnostic {
    let service = workload.group.name();
    let error =
        anchor.origin.report(format!("{} is on {place}, which the constraints of {service} exclude", anchor.subject));
    let is_deployed =
        context.site.cluster.as_ref().is_some_and(|cluster| cluster.record.is_some() || !cluster.services.is_empty());
    error.hint(match (is_claim, is_deployed) {
        (true, _) => "change the constraints, or save the data and delete the claim".to_owned(),
        (false, true) => format!("change the constraints; {}", move_hint(context)),
        (false, false) => "change the constraints, or run `up` on a node that they allow".to_owned(),
    })
}

fn mounts_path(workload: &Workload<'_>, path: &str) -> bool {
    workload.mounts.iter().any(|mount| matches!(&mount.source, Source::Host { path: own, .. } if own == path))
}

fn is_on_loopback(port: &Port<'_>) -> bool {
    matches!(port.publication, Publication::Host { address: Some(address), .. } if address.is_loopback())
}

fn needs<'a>(context: &Context<'_>, workload: &Workload<'a>, project_has_loopback_port: bool) -> Result<Vec<Need<'a>>> {
    let mut needs = Vec::new();
    let group = workload.group;
    for member in &group.members {
        for origin in member.node.items_of("devices")? {
            let text = if origin.is_map() { origin.require("source")? } else { origin }.text()?;
            let path = text.split(':').next().unwrap_or(text);
            if path.starts_with('/') && host_path::classify(path) != PathClass::Uniform {
                needs.push(Need { kind: NeedKind::Device, subject: format!("the device {path}"), origin });
            }
        }
    }
    // Several replicas cannot hold the same port of one node.
    if workload.replicas <= 1 {
        for port in &workload.ports {
            let Publication::Host { address: Some(address), .. } = port.publication else { continue };
            let kind = if address.is_loopback() { NeedKind::Loopback } else { NeedKind::Machine };
            needs.push(Need { kind, subject: format!("the address {address}"), origin: port.node });
        }
        if let Some(origin) = group.node().get("network_mode")
            && project_has_loopback_port
            && origin.text()? == "host"
        {
            needs.push(Need { kind: NeedKind::HostNetwork, subject: "the host's network".to_owned(), origin });
        }
    }
    for mount in &workload.mounts {
        let Source::Host { path, node: None } = &mount.source else { continue };
        if host_path::classify(path) != PathClass::Machine {
            continue;
        }
        let kind = if host_path::is_docker_socket(path) { NeedKind::DockerSocket } else { NeedKind::Machine };
        // A node without Docker cannot be the one that the user means.
        if kind == NeedKind::Machine || Local::inspect(context.files, Path::new(path)) == Local::File {
            needs.push(Need { kind, subject: path.clone(), origin: mount.node });
        }
    }
    Ok(needs)
}
