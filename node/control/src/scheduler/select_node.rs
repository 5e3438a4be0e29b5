//! Finds the best node for a pod.
//!
//! Nodes are looked at in the order of how full they are, and nothing can be better than the first one that has the best possible rank: so
//! a search ends after a few nodes as a rule, and finds what looking at all of them would. Only for one that has the pod's images it looks
//! a little further: with these, a node counts as emptier than it is.
//!
//! Invariant: what is found depends on what the index holds, never on where it holds it.

use super::{
    cache::Index,
    filter::{
        Misfit, Misfits, misfit,
        pod_affinity::{Company, Rank},
    },
    pod_info::Pod,
    volume_binding::Volumes,
};

/// How many nodes more are looked at for one that has the pod's images.
const FURTHER: usize = 16;

/// The place of the node that suits a pod best; if there is none, why each does not fit.
pub(super) fn best(index: &mut Index, pod: &Pod, volumes: &Volumes<'_>) -> Result<usize, Misfits> {
    if let Some(name) = index.grounds[pod.ground].pinned.clone() {
        return only(index, pod, volumes, &name);
    }
    index.look(pod);
    let company = index.company(pod);
    let ground = &index.grounds[pod.ground];
    let least = company.least(ground.best());
    let images = index.images.of(&index.cohorts[pod.cohort].images, index.machines());
    let most = images.most();
    let mut further = if most > 0 { FURTHER } else { 0 };
    let mut misfits = Misfits::default();
    let mut best: Option<((Rank, i64), usize)> = None;
    for place in index.in_order(pod.packs()) {
        if let Some(((rank, distance), _)) = best
            && rank == least
        {
            if further == 0 || index.nodes[place].distance(pod.packs()) - most >= distance {
                break;
            }
            further -= 1;
        }
        let standing = ground.standing(place);
        if !standing.open {
            continue;
        }
        let elsewhere = index.without_volume(volumes, place);
        if let Some(misfit) = elsewhere.or_else(|| misfit(pod, place, &index.nodes[place], &company)) {
            misfits.add(misfit, 1);
            continue;
        }
        let distance = index.nodes[place].distance(pod.packs()) - images.worth(place);
        let rank = (company.rank(place, standing), distance);
        if best.is_none_or(|(best, _)| rank < best) {
            best = Some((rank, place));
        }
    }
    best.map(|(_, place)| place).ok_or_else(|| {
        misfits.extend(ground.closed());
        misfits
    })
}

/// The place of the one node that is meant.
fn only(index: &mut Index, pod: &Pod, volumes: &Volumes<'_>, name: &str) -> Result<usize, Misfits> {
    let mut misfits = Misfits::default();
    let place = index.nodes.find(name).filter(|place| index.nodes[*place].machine.is_some());
    misfits.add(Misfit::NotInAffinity, index.machines() - usize::from(place.is_some()));
    let Some(place) = place else { return Err(misfits) };
    let misfit = index.without_volume(volumes, place).or_else(|| index.misfit(pod, place));
    let Some(misfit) = misfit else { return Ok(place) };
    misfits.add(misfit, 1);
    Err(misfits)
}

impl Index {
    /// Why a node cannot take a pod, if it has not its data.
    pub(super) fn without_volume(&self, volumes: &Volumes<'_>, place: usize) -> Option<Misfit> {
        volumes.misfit(&self.nodes[place].machine.as_ref()?.stored.object)
    }

    /// Looks at the nodes for a pod, as far as they changed.
    fn look(&mut self, pod: &Pod) {
        self.grounds[pod.ground].look(&self.nodes);
    }

    /// The places of all nodes that are open to a pod, whoever is there.
    pub(super) fn open_to(&mut self, pod: &Pod) -> Vec<usize> {
        if let Some(name) = &self.grounds[pod.ground].pinned {
            let place = self.nodes.find(name);
            let open = |place: &usize| {
                let machine = self.nodes[*place].machine.as_ref();
                machine.is_some_and(|machine| self.grounds[pod.ground].judge(machine).0.open)
            };
            return place.filter(open).into_iter().collect();
        }
        self.look(pod);
        let ground = &self.grounds[pod.ground];
        self.in_order(false).filter(|place| ground.standing(*place).open).collect()
    }

    /// Why a pod does not fit on one node.
    pub(super) fn misfit(&mut self, pod: &Pod, place: usize) -> Option<Misfit> {
        let machine = self.nodes[place].machine.as_ref()?;
        let (_, closed) = self.grounds[pod.ground].judge(machine);
        if closed.is_some() {
            return closed;
        }
        let company = if self.is_welcome(pod) {
            Company::default()
        } else {
            self.look(pod);
            self.company(pod)
        };
        misfit(pod, place, &self.nodes[place], &company)
    }
}
