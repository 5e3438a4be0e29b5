//! The search for devices that satisfy all requests of a pod on one node.
//!
//! It backtracks over the requests in order, and over each request's alternatives and candidates in
//! order, so earlier alternatives are preferred. Devices are numbers here.
//!
//! Invariant: unless it runs out of steps, the search finds a solution if one exists.

use std::collections::{BTreeMap, BTreeSet};

use quorate_objects::resource_claim::MAX_DEVICES;
use serde_json::Value;

/// The requests of all unallocated claims of a pod.
#[derive(Debug)]
pub(super) struct Problem<'a> {
    pub(super) demands: Vec<Demand<'a>>,
    /// For each `matchAttribute` constraint, the attribute of every device that has it.
    pub(super) attributes: Vec<BTreeMap<usize, &'a Value>>,
}

/// One request. Exactly one of its options must be satisfied.
#[derive(Debug)]
pub(super) struct Demand<'a> {
    /// The number of the claim.
    pub(super) claim: usize,
    /// Whether the request shares its devices with other claims.
    pub(super) admin_access: bool,
    pub(super) options: Vec<DemandOption<'a>>,
}

/// One way to satisfy a request.
#[derive(Debug)]
pub(super) struct DemandOption<'a> {
    /// The number of devices.
    pub(super) count: usize,
    /// The devices that match the selectors and are available.
    pub(super) candidates: Vec<usize>,
    /// The constraints that apply, as positions in [`Problem::attributes`].
    pub(super) constraints: &'a [usize],
}

/// A device that is chosen for a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Pick {
    pub(super) demand: usize,
    pub(super) option: usize,
    pub(super) device: usize,
}

/// The search has used all its steps.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct OutOfSteps;

/// Returns the first solution, or `None` if there is none. Each candidate that is tried takes one
/// of `steps`.
pub(super) fn solve(problem: &Problem<'_>, steps: &mut usize) -> Result<Option<Vec<Pick>>, OutOfSteps> {
    if has_too_few_devices(problem) {
        return Ok(None);
    }
    let mut search = Search { problem, steps, picks: Vec::new() };
    let is_solved = search.satisfy_from(0)?;
    Ok(is_solved.then_some(search.picks))
}

/// Detects the usual reason for a failure, for which backtracking would try every permutation.
fn has_too_few_devices(problem: &Problem<'_>) -> bool {
    let mut needed = 0;
    let mut available: BTreeSet<usize> = BTreeSet::new();
    for demand in &problem.demands {
        let possible = demand.options.iter().filter(|option| option.count <= option.candidates.len());
        let Some(least) = possible.clone().map(|option| option.count).min() else { return true };
        if !demand.admin_access {
            needed += least;
            available.extend(possible.flat_map(|option| option.candidates.iter().copied()));
        }
    }
    needed > available.len()
}

struct Search<'a> {
    problem: &'a Problem<'a>,
    steps: &'a mut usize,
    picks: Vec<Pick>,
}

impl Search<'_> {
    /// Satisfies a request and all later ones. Leaves the picks unchanged if that is impossible.
    fn satisfy_from(&mut self, demand: usize) -> Result<bool, OutOfSteps> {
        let problem = self.problem;
        let Some(Demand { claim, options, .. }) = problem.demands.get(demand) else { return Ok(true) };
        let in_claim = self.picks.iter().filter(|pick| problem.demands[pick.demand].claim == *claim).count();
        for (option, DemandOption { count, candidates, .. }) in options.iter().enumerate() {
            if *count <= MAX_DEVICES - in_claim && self.choose(demand, option, candidates, *count)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Chooses `missing` more of `candidates`, and then satisfies the later requests. The order of a
    /// request's devices is irrelevant, so only ascending sequences are tried.
    fn choose(
        &mut self,
        demand: usize,
        option: usize,
        candidates: &[usize],
        missing: usize,
    ) -> Result<bool, OutOfSteps> {
        if missing == 0 {
            return self.satisfy_from(demand + 1);
        }
        let mut rest = candidates;
        while rest.len() >= missing {
            let pick = Pick { demand, option, device: rest[0] };
            rest = &rest[1..];
            *self.steps = self.steps.checked_sub(1).ok_or(OutOfSteps)?;
            if !self.is_free(pick) || !self.meets_constraints(pick) {
                continue;
            }
            self.picks.push(pick);
            if self.choose(demand, option, rest, missing - 1)? {
                return Ok(true);
            }
            self.picks.pop();
        }
        Ok(false)
    }

    /// Returns whether no earlier pick excludes a device. Admin access shares a device with other
    /// claims, but a claim never lists one twice.
    fn is_free(&self, pick: Pick) -> bool {
        let own = &self.problem.demands[pick.demand];
        self.picks.iter().filter(|earlier| earlier.device == pick.device).all(|earlier| {
            let other = &self.problem.demands[earlier.demand];
            other.claim != own.claim && (other.admin_access || own.admin_access)
        })
    }

    /// Returns whether a device has each constrained attribute, with the value of the earlier picks.
    fn meets_constraints(&self, pick: Pick) -> bool {
        let constraints_of = |pick: Pick| self.problem.demands[pick.demand].options[pick.option].constraints;
        constraints_of(pick).iter().all(|constraint| {
            let values = &self.problem.attributes[*constraint];
            let Some(value) = values.get(&pick.device) else { return false };
            let earlier = self.picks.iter().find(|earlier| constraints_of(**earlier).contains(constraint));
            earlier.is_none_or(|earlier| values.get(&earlier.device) == Some(value))
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*, test_runner::RngSeed};

    use super::*;

    const DEVICES: usize = 5;
    const CONSTRAINT_SETS: [&[usize]; 5] = [&[], &[], &[0], &[1], &[0, 1]];

    fn members(set: usize) -> Vec<usize> {
        (0..DEVICES).filter(|device| set & (1 << device) != 0).collect()
    }

    fn demands() -> impl Strategy<Value = Vec<Demand<'static>>> {
        let option = (1..3_usize, 0..32_usize, 0..5_usize).prop_map(|(count, set, constraints)| DemandOption {
            count,
            candidates: members(set),
            constraints: CONSTRAINT_SETS[constraints],
        });
        let demand = (0..2_usize, proptest::bool::weighted(0.2), vec(option, 1..3))
            .prop_map(|(claim, admin_access, options)| Demand { claim, admin_access, options });
        vec(demand, 0..4)
    }

    /// Lists every assignment of an option and a set of its candidates to each request.
    fn assignments(problem: &Problem<'_>) -> Vec<Vec<Pick>> {
        let mut all: Vec<Vec<Pick>> = vec![Vec::new()];
        for (demand, Demand { options, .. }) in problem.demands.iter().enumerate() {
            let mut extended: Vec<Vec<Pick>> = Vec::new();
            for (option, DemandOption { count, candidates, .. }) in options.iter().enumerate() {
                for devices in (0..1_usize << DEVICES).map(members) {
                    if devices.len() != *count || !devices.iter().all(|device| candidates.contains(device)) {
                        continue;
                    }
                    for earlier in &all {
                        let picks = devices.iter().map(|&device| Pick { demand, option, device });
                        extended.push(earlier.iter().copied().chain(picks).collect());
                    }
                }
            }
            all = extended;
        }
        all
    }

    fn is_valid(problem: &Problem<'_>, picks: &[Pick]) -> bool {
        let mut listed = BTreeSet::new();
        let mut owned = BTreeSet::new();
        let mut agreed = BTreeMap::new();
        picks.iter().all(|pick| {
            let demand = &problem.demands[pick.demand];
            let agrees = demand.options[pick.option].constraints.iter().all(|&constraint| {
                let value = problem.attributes[constraint].get(&pick.device);
                value.is_some() && *agreed.entry(constraint).or_insert(value) == value
            });
            agrees && listed.insert((demand.claim, pick.device)) && (demand.admin_access || owned.insert(pick.device))
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 2_000, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn search_agrees_with_brute_force(demands in demands(), attributes in vec(vec(0..3_usize, DEVICES), 2)) {
            // The third choice stands for a device without the attribute.
            let values = [Value::from("a"), Value::from("b")];
            let attributes = attributes.iter().map(|choices| {
                let known = choices.iter().enumerate().filter(|(_, choice)| **choice < values.len());
                known.map(|(device, choice)| (device, &values[*choice])).collect::<BTreeMap<_, _>>()
            });
            let problem = Problem { demands, attributes: attributes.collect() };
            let mut valid = assignments(&problem);
            valid.retain(|picks| is_valid(&problem, picks));
            let preferred = valid.into_iter().min_by_key(|picks| {
                picks.iter().map(|pick| (pick.option, pick.device)).collect::<Vec<_>>()
            });
            prop_assert_eq!(solve(&problem, &mut 1_000_000), Ok(preferred));
        }
    }

    fn demand(claim: usize, count: usize, devices: usize) -> Demand<'static> {
        let option = DemandOption { count, candidates: (0..devices).collect(), constraints: &[] };
        Demand { claim, admin_access: false, options: vec![option] }
    }

    #[test]
    fn shortage_is_found_without_a_search() {
        let problem = Problem { demands: (0..17).map(|claim| demand(claim, 1, 16)).collect(), attributes: Vec::new() };
        assert_eq!(solve(&problem, &mut 0), Ok(None));
    }

    #[test]
    fn hard_problem_stops_at_the_step_limit() {
        // The last request hides the shortage of the others.
        let demands = (0..17).map(|claim| demand(claim, 1, 16)).chain([demand(17, 1, 64)]).collect();
        assert_eq!(solve(&Problem { demands, attributes: Vec::new() }, &mut 10_000), Err(OutOfSteps));
    }

    #[test]
    fn claim_gets_at_most_32_devices() {
        let is_solved = |second_claim: usize| {
            let demands = vec![demand(0, 32, 32), demand(second_claim, 1, 33)];
            solve(&Problem { demands, attributes: Vec::new() }, &mut 10_000).unwrap().is_some()
        };
        assert!(is_solved(1));
        assert!(!is_solved(0));
    }
}
