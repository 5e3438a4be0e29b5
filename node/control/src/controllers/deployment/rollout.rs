//! Rolling update arithmetic: the next size of each ReplicaSet.
//!
//! Follows Kubernetes' Deployment controller, except that it counts the pods in the snapshot
//! instead of reading each set's status.
//!
//! Invariant: a step never raises the requested or active pods above `desired + surge`, and never
//! lowers the available pods below `desired − unavailable`.

/// The target and limits of a rollout.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RolloutBounds {
    /// The desired replica count.
    pub(super) desired: i64,
    /// Number of extra pods allowed during the rollout (`maxSurge`).
    pub(super) surge: i64,
    /// Number of unavailable pods allowed during the rollout (`maxUnavailable`).
    pub(super) unavailable: i64,
}

/// The replica counts of one ReplicaSet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct SetSize {
    /// `spec.replicas`.
    pub(super) replicas: i64,
    /// Pods that are not finished, terminating or displaced.
    pub(super) active: i64,
    /// Active pods that are available.
    pub(super) available: i64,
    /// `desired + surge` at the time the set was last resized, if known.
    pub(super) max_total: Option<i64>,
}

impl RolloutBounds {
    /// Returns the maximum total number of pods.
    pub(super) const fn max_total(&self) -> i64 {
        self.desired + self.surge
    }

    /// Returns the minimum number of available pods.
    pub(super) const fn min_available(&self) -> i64 {
        self.desired - self.unavailable
    }

    /// Returns bounds under which an old pod must be deleted before a new one is created.
    pub(super) fn without_surge(self) -> Self {
        Self { surge: 0, unavailable: self.unavailable.max(1).min(self.desired), ..self }
    }
}

impl SetSize {
    /// Returns the number of pods that exist or are about to be created.
    fn existing_or_requested(&self) -> i64 {
        self.replicas.max(self.active)
    }

    /// Returns the number of pods that remain available at the requested size. A set deletes
    /// unavailable pods first.
    fn retained_available(&self) -> i64 {
        self.available.min(self.replicas)
    }
}

/// Computes the next step of a rolling update. Returns the size of the new set and the sizes of the
/// old sets, oldest first.
pub(super) fn step(bounds: &RolloutBounds, new: &SetSize, old: &[SetSize]) -> (i64, Vec<i64>) {
    let present = new.existing_or_requested() + old.iter().map(SetSize::existing_or_requested).sum::<i64>();
    let headroom = (bounds.max_total() - present).max(0);
    let new_size = new.replicas + (bounds.desired - new.replicas).min(headroom);

    let mut sizes: Vec<i64> = old.iter().map(|size| size.replicas).collect();
    let new_available = new.available.min(new_size);
    // First remove old pods that are unavailable anyway, regardless of the new set's progress.
    let mut spare = (sizes.iter().sum::<i64>() + new_available - bounds.min_available()).max(0);
    for (size, set) in sizes.iter_mut().zip(old) {
        let unhealthy = (set.replicas - set.retained_available()).clamp(0, spare);
        *size -= unhealthy;
        spare -= unhealthy;
    }
    // Then remove as many available pods as the minimum availability allows.
    let total_available =
        new_available + sizes.iter().zip(old).map(|(size, set)| set.available.min(*size)).sum::<i64>();
    let mut spare = (total_available - bounds.min_available()).max(0);
    for size in &mut sizes {
        let removed = (*size).min(spare);
        *size -= removed;
        spare -= removed;
    }
    (new_size, sizes)
}

/// Proportional scaling: returns the new sizes, oldest first, when `desired` changes during a
/// rollout.
///
/// Every set keeps its share, so scaling a stuck rollout does not make the broken set the larger
/// one.
pub(super) fn rescale(bounds: &RolloutBounds, sets: &[SetSize]) -> Vec<i64> {
    let allowed = if bounds.desired > 0 { bounds.max_total() } else { 0 };
    let replicas: i64 = sets.iter().map(|set| set.replicas).sum();
    let present: i64 = sets.iter().map(SetSize::existing_or_requested).sum();
    let missing = if allowed > replicas { (allowed - present).max(0) } else { allowed - replicas };
    let mut sizes: Vec<i64> = sets.iter().map(|set| set.replicas).collect();
    // Largest set first. Among sets of equal size, the newest grows and the oldest shrinks.
    let mut order: Vec<usize> = (0..sets.len()).collect();
    if missing > 0 {
        order.reverse();
    }
    order.sort_by_key(|index| std::cmp::Reverse(sizes[*index]));
    let mut left = missing;
    for index in &order {
        let set = &sets[*index];
        let before = set.max_total.filter(|max_total| *max_total > 0).unwrap_or_else(|| replicas.max(1));
        // Round to the nearest integer, with halves rounding up.
        let share = (2 * set.replicas * allowed + before) / (2 * before) - set.replicas;
        let change = if missing > 0 { share.clamp(0, left) } else { share.clamp(left, 0) };
        sizes[*index] += change;
        left -= change;
    }
    // Assign the rounding remainder to the largest sets, without going below zero.
    for index in order {
        let before = sizes[index];
        sizes[index] = (before + left).max(0);
        left -= sizes[index] - before;
    }
    sizes
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const fn size(replicas: i64, available: i64) -> SetSize {
        SetSize { replicas, active: replicas, available, max_total: None }
    }

    #[test]
    fn replaces_three_replicas_one_at_a_time() {
        let bounds = RolloutBounds { desired: 3, surge: 1, unavailable: 0 };
        assert_eq!(step(&bounds, &size(0, 0), &[size(3, 3)]), (1, vec![3]));
        assert_eq!(step(&bounds, &size(1, 0), &[size(3, 3)]), (1, vec![3]));
        assert_eq!(step(&bounds, &size(1, 1), &[size(3, 3)]), (1, vec![2]));
        assert_eq!(step(&bounds, &size(1, 1), &[size(2, 2)]), (2, vec![2]));
        assert_eq!(step(&bounds, &size(3, 3), &[size(1, 1)]), (3, vec![0]));
    }

    #[test]
    fn new_set_waits_until_old_pods_are_terminating() {
        let bounds = RolloutBounds { desired: 3, surge: 1, unavailable: 0 };
        let old = SetSize { replicas: 2, active: 3, available: 3, max_total: None };
        assert_eq!(step(&bounds, &size(1, 1), &[old]), (1, vec![2]));
    }

    #[test]
    fn unhealthy_old_pods_are_removed_first() {
        let bounds = RolloutBounds { desired: 10, surge: 0, unavailable: 2 };
        assert_eq!(step(&bounds, &size(0, 0), &[size(10, 8)]), (0, vec![8]));
        assert_eq!(
            step(&bounds, &size(0, 0), &[size(4, 4), size(6, 6)]),
            (0, vec![2, 6]),
            "the oldest set is scaled down first"
        );
    }

    #[test]
    fn scaling_during_rollout_is_proportional() {
        let sized = |replicas| SetSize { max_total: Some(13), ..size(replicas, replicas) };
        let bounds = RolloutBounds { desired: 15, surge: 3, unavailable: 2 };
        // The example from the Kubernetes documentation: 8 and 5 of 10 + 3 become 11 and 7 of 15 +
        // 3.
        assert_eq!(rescale(&bounds, &[sized(8), sized(5)]), [11, 7]);
        assert_eq!(rescale(&RolloutBounds { desired: 0, ..bounds }, &[sized(8), sized(5)]), [0, 0]);
    }

    proptest! {
        #[test]
        fn step_stays_within_bounds(
            desired in 0..12_i64, surge in 0..4_i64, unavailable in 0..4_i64,
            sets in prop::collection::vec((0..12_i64, 0..12_i64, 0..12_i64), 1..4),
        ) {
            let bounds = RolloutBounds { desired, surge, unavailable: unavailable.min(desired) };
            let sizes: Vec<SetSize> = sets
                .iter()
                .map(|(replicas, active, available)| SetSize { replicas: *replicas, active: *active, available: *available.min(active), max_total: None })
                .collect();
            let (new, old) = sizes.split_first().unwrap();
            let (new_size, old_sizes) = step(&bounds, new, old);
            let present = |sizes: &[SetSize]| sizes.iter().map(SetSize::existing_or_requested).sum::<i64>();
            if new_size > new.replicas {
                prop_assert!(new_size.max(new.active) + present(old) <= bounds.max_total());
            }
            let total_available: i64 = sizes.iter().map(SetSize::retained_available).sum();
            let after = new.available.min(new_size) + old.iter().zip(&old_sizes).map(|(set, size)| set.available.min(*size)).sum::<i64>();
            prop_assert!(new_size < new.replicas || after >= total_available.min(bounds.min_available()));
            prop_assert!(old_sizes.iter().zip(old).all(|(size, set)| (0..=set.replicas).contains(size)));
        }

        #[test]
        fn rescale_never_exceeds_max_total(
            desired in 0..20_i64, surge in 0..5_i64,
            sets in prop::collection::vec((1..12_i64, 1..30_i64), 2..5),
        ) {
            let bounds = RolloutBounds { desired, surge, unavailable: 0 };
            let sizes: Vec<SetSize> = sets.iter().map(|(replicas, max_total)| SetSize { max_total: Some(*max_total), ..size(*replicas, *replicas) }).collect();
            let rescaled = rescale(&bounds, &sizes);
            prop_assert!(rescaled.iter().all(|size| *size >= 0));
            prop_assert!(rescaled.iter().sum::<i64>() <= bounds.max_total());
        }
    }
}
