//! Random walks: nodes fail, return, join, leave and are deleted while the planner runs. Once the
//! faults end, it must converge.

use super::*;

/// An event in the cluster model.
#[derive(Debug, Clone, Copy)]
enum Event {
    /// The leader plans and executes one step.
    Plan,
    Fail(usize),
    Heal(usize),
    /// A node joins in this zone. It is a witness unless the flag is set.
    Join(u8, bool),
    /// A user makes a node leave, whether or not it is alive.
    Leave(usize),
    /// A user deletes a dead node.
    Delete(usize),
    Label(usize, bool),
    /// Time advances by this many seconds.
    Pass(u16),
}

/// A model of a cluster, with only what the planner observes.
#[derive(Debug)]
struct Model {
    now: u64,
    leader: Option<NodeId>,
    /// The time at which the leader was elected.
    since: u64,
    voters: BTreeSet<NodeId>,
    learners: BTreeSet<NodeId>,
    registered: BTreeMap<NodeId, RegisteredNode>,
    leaving: BTreeSet<NodeId>,
    /// Whether each node is alive, and since when.
    alive: BTreeMap<NodeId, (bool, u64)>,
}

impl Model {
    fn new() -> Self {
        let first = NodeId(1);
        let mut model = Self {
            now: 0,
            leader: Some(first),
            since: 0,
            voters: [first].into(),
            learners: BTreeSet::new(),
            registered: BTreeMap::new(),
            leaving: BTreeSet::new(),
            alive: BTreeMap::new(),
        };
        model.join(0, true);
        model
    }

    fn join(&mut self, zone: u8, may_lead: bool) {
        let node = NodeId(self.alive.len() as u128 + 1);
        self.registered.insert(node, RegisteredNode { may_vote: true, may_lead, zone: format!("z{zone}") });
        self.alive.insert(node, (true, self.now));
    }

    fn is_alive(&self, node: NodeId) -> bool {
        self.alive[&node].0
    }

    fn may_lead(&self, node: NodeId) -> bool {
        self.registered.get(&node).is_some_and(|node| node.may_lead)
    }

    fn has_majority(&self, set: &BTreeSet<NodeId>) -> bool {
        set.iter().filter(|node| self.is_alive(**node)).count() * 2 > set.len()
    }

    fn view(&self, leader: NodeId) -> MembershipView {
        let health = |node: &NodeId| {
            let (alive, since) = self.alive[node];
            let time = Duration::from_secs(self.now - since.max(self.since));
            let health = match alive {
                true => Health { healthy_for: Some(time), ..STABLE },
                false => Health { unhealthy_for: time, ..DEAD },
            };
            (*node, health)
        };
        let members = self.voters.iter().chain(&self.learners).filter(|node| **node != leader);
        MembershipView {
            leader,
            voters: vec![self.voters.clone()],
            learners: self.learners.clone(),
            health: members.map(health).collect(),
            delay: None,
            disk_space: DiskSpace::Enough,
            registered: self.registered.clone(),
            policy: Policy::default(),
        }
    }

    /// Elects a leader if there is a quorum and no valid leader.
    fn elect(&mut self) {
        let leads = |leader: &NodeId| self.is_alive(*leader) && self.voters.contains(leader);
        if !self.has_majority(&self.voters) {
            self.leader = None;
        } else if !self.leader.as_ref().is_some_and(leads) {
            // A witness wins whenever it can, which is the worst case.
            let alive = self.voters.iter().copied().filter(|node| self.is_alive(*node));
            self.leader = alive.min_by_key(|node| self.may_lead(*node));
            self.since = self.now;
        }
    }

    /// Executes the leader's next step. Returns whether anything changed.
    fn plan(&mut self) -> Result<bool, TestCaseError> {
        self.elect();
        let Some(leader) = self.leader else { return Ok(false) };
        let taken = step(&self.view(leader));
        match &taken {
            None => {}
            Some(Step::Finish) => prop_assert!(false, "no voter change was in progress"),
            Some(Step::AddLearner(node)) => prop_assert!(self.learners.insert(*node)),
            Some(Step::SetVoters(next)) => {
                prop_assert!(next.len() % 2 == 1, "{next:?}");
                prop_assert!(self.has_majority(&self.voters) && self.has_majority(next), "{self:?}");
                prop_assert!(is_majority(next, |node| self.may_lead(node)), "{next:?} in {self:?}");
                let members: BTreeSet<_> = self.voters.union(&self.learners).copied().collect();
                prop_assert!(next.is_subset(&members));
                self.learners = members.difference(next).copied().collect();
                self.voters.clone_from(next);
            }
            Some(Step::Remove(nodes)) => {
                prop_assert!(
                    nodes.is_subset(&self.learners) && !nodes.iter().any(|node| self.registered.contains_key(node))
                );
                self.learners.retain(|node| !nodes.contains(node));
            }
            Some(Step::Transfer(to)) => {
                prop_assert!(self.voters.contains(to) && self.is_alive(*to) && *to != leader);
                prop_assert!(self.may_lead(*to), "{self:?}");
                (self.leader, self.since) = (Some(*to), self.now);
            }
        }
        // A leaving node is deregistered once it is no longer a voter.
        let gone: Vec<_> = self.leaving.iter().copied().filter(|node| !self.voters.contains(node)).collect();
        for node in &gone {
            self.leaving.remove(node);
            self.registered.remove(node);
        }
        Ok(taken.is_some() || !gone.is_empty())
    }

    fn apply_event(&mut self, event: Event) -> Result<(), TestCaseError> {
        let nodes: Vec<NodeId> = self.registered.keys().copied().collect();
        let pick = |index: usize| nodes.get(index % nodes.len().max(1)).copied();
        match event {
            Event::Plan => drop(self.plan()?),
            Event::Pass(seconds) => self.now += u64::from(seconds),
            Event::Join(zone, may_lead) if self.alive.len() < 12 => self.join(zone, may_lead),
            Event::Join(..) => {}
            Event::Fail(index) | Event::Heal(index) => {
                let alive = matches!(event, Event::Heal(_));
                if let Some(node) = pick(index).filter(|node| self.is_alive(*node) != alive) {
                    self.alive.insert(node, (alive, self.now));
                }
            }
            // At least one node must remain in the cluster.
            Event::Leave(index) => {
                if let Some(node) =
                    pick(index).filter(|node| nodes.len() - self.leaving.len() > 1 || self.leaving.contains(node))
                {
                    self.leaving.insert(node);
                    self.registered.get_mut(&node).unwrap().may_vote = false;
                }
            }
            Event::Delete(index) => {
                if let Some(node) = pick(index).filter(|node| !self.is_alive(*node)) {
                    self.registered.remove(&node);
                    self.leaving.remove(&node);
                }
            }
            Event::Label(index, may_vote) => {
                if let Some(node) = pick(index).filter(|node| !self.leaving.contains(node)) {
                    self.registered.get_mut(&node).unwrap().may_vote = may_vote;
                }
            }
        }
        self.elect();
        Ok(())
    }
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        8 => Just(Event::Plan),
        3 => (1..400_u16).prop_map(Event::Pass),
        3 => (0..3_u8, prop::bool::weighted(0.7)).prop_map(|(zone, may_lead)| Event::Join(zone, may_lead)),
        2 => any::<usize>().prop_map(Event::Fail),
        3 => any::<usize>().prop_map(Event::Heal),
        1 => any::<usize>().prop_map(Event::Leave),
        1 => any::<usize>().prop_map(Event::Delete),
        1 => any::<(usize, bool)>().prop_map(|(index, may_vote)| Event::Label(index, may_vote)),
    ]
}

proptest! {
    #[test]
    fn voters_stay_odd_and_planner_converges_after_faults(
        events in prop::collection::vec(event(), 1..120),
    ) {
        let mut model = Model::new();
        for event in events {
            model.apply_event(event)?;
        }
        // Deleted nodes never return. All others recover.
        let registered: Vec<NodeId> = model.registered.keys().copied().collect();
        for node in &registered {
            if !model.is_alive(*node) {
                model.alive.insert(*node, (true, model.now));
            }
        }
        model.elect();
        if model.leader.is_none() {
            // A majority of the voters was deleted while dead. Only manual recovery can help.
            return Ok(());
        }
        let mut steps = 0;
        loop {
            model.now += 400;
            if !model.plan()? {
                break;
            }
            steps += 1;
            prop_assert!(steps < 60, "the planner does not converge: {model:?}");
        }
        let eligible: BTreeSet<_> = model.registered.iter().filter(|(_, node)| node.may_vote).map(|(node, _)| *node).collect();
        prop_assert_eq!(&model.learners | &model.voters, &model.registered.keys().copied().collect() | &model.voters);
        prop_assert!(model.leader.is_some_and(|leader| model.may_lead(leader)), "{:?}", &model);
        let may_lead = eligible.iter().filter(|node| model.may_lead(**node)).count();
        if may_lead == 0 {
            prop_assert_eq!(model.voters.len(), 1);
        } else {
            let size = eligible.len().min(5).min(2 * may_lead - 1);
            prop_assert_eq!(model.voters.len(), size - usize::from(size % 2 == 0), "{:?}", &model);
            prop_assert!(model.voters.is_subset(&eligible), "{:?}", &model);
            let voting = model.voters.iter().filter(|node| model.may_lead(**node)).count();
            prop_assert_eq!(voting, may_lead.min(model.voters.len()), "a witness displaces a member: {:?}", &model);
        }
    }
}
