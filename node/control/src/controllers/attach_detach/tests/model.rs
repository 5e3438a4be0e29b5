//! Property test of the one-writer invariant, with a model of nodes, an attacher and stale leaders.
//!
//! A decision can be committed at any later time, or never. Pods appear on any node and vanish without
//! its consent. An operator declares a node out of service, or deletes it, only after powering it off.

use quorate_proto::{random::Random as _, testing::SeededRandom};

use super::*;

const NAMES: [&str; 3] = ["n1", "n2", "n3"];
const SEEDS: u64 = 128;
const STEPS: usize = 400;

#[derive(Debug, Clone, Copy, Default)]
struct Machine {
    /// Whether its entry in `volumesInUse` was committed in this boot, and it has not unstaged since.
    may_write: bool,
    is_partitioned: bool,
    is_off: bool,
}

struct Model {
    cluster: Cluster,
    machines: [Machine; 3],
    /// The transactions that leaders have decided and not yet committed.
    delayed: Vec<Txn>,
    random: SeededRandom,
}

impl Model {
    fn pick(&self, count: usize) -> usize {
        usize::try_from(self.random.number() % count as u64).unwrap()
    }

    fn decide(&self) -> Vec<Txn> {
        let mut operations = self.cluster.decide_each(&PERSISTENTVOLUMES, reconcile_volume).operations;
        operations.extend(self.cluster.decide_each(&NODES, reconcile_node).operations);
        operations.extend(self.cluster.decide_each(&VOLUMEATTACHMENTS, reconcile_attachment).operations);
        operations
    }

    fn run_leader(&mut self) {
        for txn in self.decide() {
            self.cluster.commit(&txn);
        }
    }

    fn step(&mut self) {
        let index = self.pick(NAMES.len());
        match self.pick(40) {
            0..8 => self.run_leader(),
            8..12 => {
                let decided = self.decide();
                self.delayed.extend(decided);
            }
            12..17 if !self.delayed.is_empty() => {
                // Recent decisions are the likeliest to pass their compares.
                let age = self.pick(self.delayed.len().min(6));
                let position = self.delayed.len() - 1 - age;
                let txn = self.delayed.remove(position);
                self.cluster.commit(&txn);
            }
            17..21 => NAMES.into_iter().for_each(|name| step_attacher(&mut self.cluster, name)),
            21..28 => self.step_machine(index),
            28..32 => self.toggle_pod(index),
            32 => self.machines[index].is_partitioned = true,
            33 => self.power_off(index),
            34..37 => self.bring_back(index),
            37 => self.delete_attachment(index),
            38 => self.recreate_volume(),
            39 if self.cluster.objects.get(&volume_key("alias")).is_none() => add_claim(&mut self.cluster, "alias"),
            _ => {}
        }
    }

    /// Runs the node's side of the protocol.
    fn step_machine(&mut self, index: usize) {
        let (name, machine) = (NAMES[index], self.machines[index]);
        if machine.is_off || machine.is_partitioned {
            return;
        }
        let has_pod = self.cluster.objects.pods_on_node(name).next().is_some();
        let node = &self.cluster.get(&node_key(name)).object;
        let is_granted = csi::is_granted(node, &unique_name());
        let is_listed = csi::is_in_use(node, &unique_name());
        if machine.may_write {
            self.machines[index].may_write = has_pod;
        } else if is_listed {
            set_in_use(&mut self.cluster, name, false);
        } else if has_pod && is_granted {
            set_in_use(&mut self.cluster, name, true);
            self.machines[index].may_write = true;
        }
    }

    fn toggle_pod(&mut self, index: usize) {
        let name = NAMES[index];
        let key = PODS.key(Some("default"), name).unwrap();
        if self.cluster.objects.get(&key).is_some() {
            self.cluster.remove(&key);
        } else {
            let has_alias = self.cluster.objects.get(&volume_key("alias")).is_some();
            let claim = if has_alias && self.pick(2) == 0 { "alias" } else { "data" };
            add_pod(&mut self.cluster, name, claim, name);
        }
    }

    fn power_off(&mut self, index: usize) {
        let name = NAMES[index];
        if self.machines[index].is_off {
            return;
        }
        self.machines[index] = Machine { is_off: true, ..Machine::default() };
        self.cluster.set_node_ready(name, "Unknown");
        match self.pick(3) {
            0 => set_out_of_service(&mut self.cluster, name, true),
            1 => self.cluster.remove(&node_key(name)),
            _ => {}
        }
    }

    fn bring_back(&mut self, index: usize) {
        let name = NAMES[index];
        self.machines[index].is_partitioned = false;
        if !self.machines[index].is_off {
            return;
        }
        self.machines[index].is_off = false;
        if self.cluster.objects.get(&node_key(name)).is_none() {
            self.cluster.apply(node(name));
        }
        self.cluster.set_node_ready(name, "True");
        set_out_of_service(&mut self.cluster, name, false);
    }

    fn delete_attachment(&mut self, index: usize) {
        let Some(attachment) = self.cluster.objects.get(&attachment_key(NAMES[index])) else { return };
        let deletion = delete(Txn::new(), attachment, self.cluster.context().wall);
        self.cluster.commit(&deletion);
    }

    /// Replaces the volume's object by force, which loses its reservation.
    fn recreate_volume(&mut self) {
        let key = volume_key("data");
        let mut volume = self.cluster.get(&key).object.clone();
        volume.set(&["metadata"], json!({"name": key.name()}));
        self.cluster.remove(&key);
        self.cluster.apply(volume.into_value());
    }

    fn writers(&self) -> Vec<&'static str> {
        NAMES.into_iter().zip(self.machines).filter(|(_, machine)| machine.may_write).map(|(name, _)| name).collect()
    }

    /// Repairs all faults, leaves a pod only on the last node, and lets every tenant act until it runs.
    fn converge(&mut self) {
        for (index, name) in NAMES.into_iter().enumerate() {
            self.bring_back(index);
            self.cluster.remove(&PODS.key(Some("default"), name).unwrap());
        }
        self.toggle_pod(2);
        for _ in 0..16 {
            self.run_leader();
            for (index, name) in NAMES.into_iter().enumerate() {
                step_attacher(&mut self.cluster, name);
                self.step_machine(index);
            }
        }
    }
}

#[test]
fn single_node_volume_never_has_two_holders() {
    let mut handovers = 0_u64;
    for seed in 0..SEEDS {
        let mut model = Model {
            cluster: cluster(seed.is_multiple_of(2)),
            machines: [Machine::default(); 3],
            delayed: Vec::new(),
            random: SeededRandom::new(seed),
        };
        let mut last_writer = None;
        for step in 0..STEPS {
            model.step();
            let writers = model.writers();
            let mut holders = [writers.clone(), granted(&model.cluster), attached(&model.cluster)].concat();
            holders.dedup();
            assert!(holders.len() <= 1, "seed {seed}, step {step}: {holders:?}");
            if let Some(&writer) = writers.first() {
                handovers += u64::from(last_writer.is_some_and(|last| last != writer));
                last_writer = Some(writer);
            }
        }
        model.converge();
        assert_eq!(model.writers(), ["n3"], "seed {seed}");
        assert!(model.decide().is_empty(), "seed {seed}: a converged cluster writes nothing");
    }
    assert!(handovers >= SEEDS / 4, "the volume moved only {handovers} times, so the model shows too little");
}
