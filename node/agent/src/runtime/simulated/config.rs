//! What a simulated machine is told: what its containers do, what registries have, and what goes wrong.
//!
//! Invariant: whatever is not told goes well.

use std::time::Duration;

use super::{Behaviour, Simulated};
use crate::runtime::Spare;

impl Simulated {
    /// Sets what containers of an image do from their next start on, and whether those that run are well and what they use.
    pub fn behave(&self, image: &str, behaviour: Behaviour) {
        let now = self.clock.now();
        let mut rows = self.rows();
        for row in rows.containers.values_mut().filter(|row| row.shown.image == image) {
            row.used = (now, row.cpu(now));
            row.behaviour.unwell.clone_from(&behaviour.unwell);
            (row.behaviour.cpu, row.behaviour.memory) = (behaviour.cpu, behaviour.memory);
            row.behaviour.fills = behaviour.fills;
            if row.kill_if_too_large(now) {
                self.changed();
            }
        }
        rows.behaviours.insert(image.to_owned(), behaviour);
    }

    /// Removes an image from the machine; a registry has it or not.
    pub fn lack(&self, image: &str, in_registry: bool) {
        self.rows().images.lack(image, in_registry);
    }

    /// Moves a name in its registry to another version of the image.
    pub fn publish(&self, image: &str, version: &str) {
        self.rows().images.publish(image, version);
    }

    /// Cuts the machine off from all registries, or heals that.
    pub fn set_registries(&self, answer: bool) {
        self.rows().images.cut_off = !answer;
    }

    /// Says which GPUs and other devices the machine has, as `kind=name`. A node looks at that now and then.
    pub fn set_devices(&self, devices: Vec<String>) {
        self.rows().devices = devices;
    }

    /// Says how long it takes to fetch an image.
    pub fn set_pulls(&self, take: Duration) {
        self.rows().images.takes = take;
    }

    /// Says how long it takes to remove a persistent volume.
    pub fn set_removals(&self, take: Duration) {
        self.rows().removals = take;
    }

    /// Says how many bytes the disk holds that images are on; each takes 100 MiB.
    pub fn set_disk(&self, size: u64) {
        self.rows().images.set_disk(size);
    }

    /// Says what the machine has to spare, whatever runs on it.
    pub fn set_spare(&self, spare: Spare) {
        self.rows().spare = Some(spare);
    }

    /// Makes the runtime answer nothing, or answer again; containers go on meanwhile.
    pub fn set_absent(&self, absent: bool) {
        self.rows().absent = absent;
        self.changed();
    }

    /// Has it fail so many times to do what no pod needs.
    pub fn set_unsettled(&self, times: u64) {
        self.rows().unsettled = times;
    }
}
