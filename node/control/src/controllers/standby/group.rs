//! The claims that one standby copies: the claims of one backup, and the claims of the same project on the same node.

use quorate_objects::{
    compose::{self, PROJECT_LABEL},
    kinds::{PERSISTENTVOLUMECLAIMS, RESOURCEQUOTAS},
    object::Object,
    snapshot::Snapshot,
};
use quorate_policy::{admission::PlaceError, security_settings};
use quorate_proto::rpc::volume::MAX_VOLUMES;
use quorate_storage::{
    in_place::{self, InPlace},
    replicated_volume::Slot,
    standby::{self, STANDBY, STANDBY_NODE, StandbyVolume},
    volume_operation::{
        create::{self, ClaimData, CreateError},
        markers,
    },
};

pub(super) struct Group<'a> {
    pub(super) primary: &'a Object,
    pub(super) project: Option<&'a str>,
    /// All claims that must fail over together, by name.
    pub(super) claims: Vec<&'a Object>,
    pub(super) volumes: Vec<StandbyVolume>,
    pub(super) left_out: Vec<String>,
    /// The node that a claim has named for the copy.
    pub(super) named_node: Option<&'a str>,
    /// The reason why the claims may not be copied.
    pub(super) refusal: Option<String>,
}

impl<'a> Group<'a> {
    /// Returns the group of the claim `asking`, or `None` unless the claim has data in a local volume.
    pub(super) fn around(objects: &'a Snapshot, asking: &'a Object) -> Option<Self> {
        let (_, primary) = local_data(objects, asking)?;
        let project = asking.label(PROJECT_LABEL);
        let mut claims = vec![asking];
        if project.is_some() {
            let all = objects.list_in(&PERSISTENTVOLUMECLAIMS, asking.namespace()?).map(|stored| &stored.object);
            let is_here =
                |claim: &&Object| local_data(objects, claim).is_some_and(|(_, node)| node.uid() == primary.uid());
            let own = all.filter(|claim| claim.label(PROJECT_LABEL) == project && standby::choice_of(claim).is_some());
            claims = own.filter(is_here).collect();
        }
        let mut refusal = None;
        match create::backup_group(objects, &claims, primary) {
            Ok(tied) => claims = tied,
            Err(error) => refusal = Some(error.to_string()),
        }
        claims.retain(|claim| local_data(objects, claim).is_some());
        let named_node = claims.iter().find_map(|claim| claim.annotation(STANDBY_NODE));
        let mut group =
            Self { primary, project, claims, volumes: Vec::new(), left_out: Vec::new(), named_node, refusal };
        for claim in group.claims.clone() {
            if let Err(refusal) = group.add(objects, claim) {
                group.refusal.get_or_insert(refusal);
            }
        }
        if group.claims.len() > MAX_VOLUMES {
            group.refusal = Some(CreateError::TooManyVolumes { limit: MAX_VOLUMES }.to_string());
        }
        Some(group)
    }

    fn add(&mut self, objects: &Snapshot, claim: &Object) -> Result<(), String> {
        let name = claim.name().to_owned();
        let Some((volume, _)) = local_data(objects, claim) else { return Ok(()) };
        let choice = standby::choice_of(claim);
        if choice == Some(false) {
            self.left_out.push(name);
            return Ok(());
        }
        let place = InPlace::of(claim).map_err(|error| format!("claim {name}: {error}"));
        let is_allowed = matches!(place, Ok(None)) || security_settings::allows_place(objects, claim, false);
        self.volumes.push(StandbyVolume {
            claim: name.clone(),
            volume: volume.name().to_owned(),
            in_place: place.clone().unwrap_or_default().filter(|_| is_allowed),
            marker: markers::latest(volume).map(str::to_owned),
        });
        place?;
        // As in a move, the project claim then goes on without its files.
        if !is_allowed && !compose::is_project_claim(claim) {
            return Err(PlaceError::Forbidden(name).to_string());
        }
        if compose::is_pin_claim(claim) {
            return Err(CreateError::PinClaim { claim: name, node: self.primary.name().to_owned() }.to_string());
        }
        if let Some(path) = in_place::separate_path(claim) {
            return Err(CreateError::SeparateVolume { claim: name, path }.to_string());
        }
        if choice.is_none() && has_storage_quota(objects, claim) {
            return Err(format!("the copy of claim {name} counts against the quota only with `{STANDBY}: \"true\"`"));
        }
        Ok(())
    }
}

/// Returns the volume of a claim and its node. A replicated volume has its own second copy.
fn local_data<'a>(objects: &'a Snapshot, claim: &Object) -> Option<(&'a Object, &'a Object)> {
    let Ok(ClaimData::Present { volume, node }) = create::claim_data(objects, claim) else { return None };
    (Slot::of(&volume.object).is_none() && !claim.is_terminating()).then_some((&volume.object, &node.object))
}

fn has_storage_quota(objects: &Snapshot, claim: &Object) -> bool {
    let mut quotas = objects.list_in(&RESOURCEQUOTAS, claim.namespace().unwrap_or_default());
    quotas.any(|quota| quota.object.strings(&["spec", "hard"]).keys().any(|name| name.ends_with("requests.storage")))
}
