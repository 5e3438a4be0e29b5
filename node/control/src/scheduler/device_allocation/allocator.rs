//! The choice of devices for a pod's unallocated claims, node by node.
//!
//! Invariant: the work for one pod is bounded by one CEL budget and [`MAX_STEPS_PER_POD`], however
//! many nodes are tried.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use quorate_cel::{Budget, EvaluationError};
use quorate_objects::object::Object;
use quorate_proto::kv::key::Key;

use super::{
    request::{Alternative, Amount, Request, Requests},
    search::{self, Demand, DemandOption, OutOfSteps, Problem},
};
use crate::scheduler::{
    device_index::{Device, DeviceIndex, PoolState, Slice},
    filter::FitError,
};

/// Maximum number of steps of the search for devices on one node, so that a hard node leaves steps for the others.
/// Manual: limits/resource-claims
const MAX_STEPS_PER_NODE: usize = 100_000;

/// Maximum number of steps of the search for devices on all nodes, in one attempt to schedule a pod.
/// Manual: limits/resource-claims
const MAX_STEPS_PER_POD: usize = 1_000_000;

/// A device that is chosen for a request.
#[derive(Debug, Clone)]
pub(super) struct Assignment {
    /// The position in [`Requests::list`].
    pub(super) request: usize,
    /// The position in [`Request::alternatives`].
    pub(super) alternative: usize,
    pub(super) slice: Arc<Slice>,
    /// The position of the device in the slice.
    position: usize,
}

impl Assignment {
    pub(super) fn device(&self) -> &Device {
        &self.slice.devices[self.position]
    }
}

/// The state of one attempt to schedule a pod. The index must not change during it.
#[derive(Debug, Default)]
pub(super) struct Allocator {
    /// The pod's claims. Devices that the pass has set aside for them are available to the pod.
    pub(super) own_claims: BTreeSet<Key>,
    budget: Budget,
    steps_taken: usize,
    /// The number of pairs of a device and an alternative or a constraint that have been visited.
    visits: usize,
    /// The positions of the matching devices, by slice, request and alternative. Many nodes may
    /// share a slice.
    matching: BTreeMap<(Key, usize, usize), Vec<usize>>,
    /// The results by node name. The chosen node keeps its result if later ones exhaust a limit.
    results: BTreeMap<String, Result<Vec<Assignment>, FitError>>,
}

impl Allocator {
    /// Returns the work so far: the cost of selectors, search steps and visits of devices.
    pub(super) const fn work(&self) -> usize {
        self.budget.spent() + self.steps_taken + self.visits
    }

    /// Chooses devices for all requests, or returns why the node has none.
    pub(super) fn allocate(
        &mut self,
        requests: &Requests<'_>,
        index: &DeviceIndex,
        node: &Object,
    ) -> Result<Vec<Assignment>, FitError> {
        if let Some(result) = self.results.get(node.name()) {
            return result.clone();
        }
        let result = self.search(requests, index, node);
        self.results.insert(node.name().to_owned(), result.clone());
        result
    }

    fn search(
        &mut self,
        requests: &Requests<'_>,
        index: &DeviceIndex,
        node: &Object,
    ) -> Result<Vec<Assignment>, FitError> {
        let slices = index.slices_for(node);
        // The search numbers the devices of all slices consecutively.
        let mut devices: Vec<(&Arc<Slice>, usize)> = Vec::new();
        for &(slice, _) in &slices {
            devices.extend((0..slice.devices.len()).map(|position| (slice, position)));
        }
        let device = |number: usize| &devices[number].0.devices[devices[number].1];

        let mut problem = Problem { demands: Vec::new(), attributes: Vec::new() };
        for (request_position, request) in requests.list.iter().enumerate() {
            let mut options = Vec::new();
            for (position, alternative) in request.alternatives.iter().enumerate() {
                self.visits += devices.len();
                let mut candidates = self.candidates(request_position, request, position, &slices, index)?;
                let count = match alternative.amount {
                    Amount::Exactly(count) => count,
                    Amount::All => candidates.len().max(1),
                };
                // With `All`, one unavailable device leaves fewer candidates than `count`.
                candidates.retain(|number| self.is_available(device(*number), request, index));
                options.push(DemandOption { count, candidates, constraints: &alternative.constraints });
            }
            problem.demands.push(Demand { claim: request.claim, admin_access: request.admin_access, options });
        }
        for attribute in &requests.matched_attributes {
            self.visits += devices.len();
            let values = (0..devices.len()).filter_map(|number| Some((number, device(number).attribute(attribute)?)));
            problem.attributes.push(values.collect());
        }

        let allowance = MAX_STEPS_PER_NODE.min(MAX_STEPS_PER_POD - self.steps_taken);
        let mut steps = allowance;
        let solution = search::solve(&problem, &mut steps);
        self.steps_taken += allowance - steps;
        match solution {
            Ok(Some(picks)) => {
                let assignments = picks.into_iter().map(|pick| {
                    let (slice, position) = devices[pick.device];
                    Assignment { request: pick.demand, alternative: pick.option, slice: Arc::clone(slice), position }
                });
                Ok(assignments.collect())
            }
            Ok(None) if slices.iter().any(|(_, state)| *state == PoolState::Invalid) => {
                Err(FitError::DevicePoolInvalid)
            }
            Ok(None) => Err(FitError::DevicesUnavailable),
            Err(OutOfSteps) => Err(FitError::DeviceSearchLimit),
        }
    }

    /// Returns the numbers of the devices that match an alternative. For `All`, they include
    /// unavailable ones.
    fn candidates(
        &mut self,
        request_position: usize,
        request: &Request<'_>,
        alternative_position: usize,
        slices: &[(&Arc<Slice>, PoolState)],
        index: &DeviceIndex,
    ) -> Result<Vec<usize>, FitError> {
        let alternative = &request.alternatives[alternative_position];
        let mut candidates = Vec::new();
        let mut next_number = 0;
        for &(slice, state) in slices {
            let first_number = next_number;
            next_number += slice.devices.len();
            match (state, alternative.amount) {
                (PoolState::Invalid, Amount::All) => return Err(FitError::DevicePoolInvalid),
                (PoolState::Incomplete, Amount::All) => return Err(FitError::DevicePoolIncomplete),
                (PoolState::Invalid, Amount::Exactly(_)) => continue,
                (PoolState::Complete | PoolState::Incomplete, _) => {}
            }
            let key = (slice.key.clone(), request_position, alternative_position);
            if !self.matching.contains_key(&key) {
                let positions = self.select(request, alternative, slice, index).map_err(|error| {
                    FitError::DeviceSelector { request: alternative.name.clone(), error: error.to_string() }
                })?;
                self.matching.insert(key.clone(), positions);
            }
            candidates.extend(self.matching[&key].iter().map(|position| first_number + position));
        }
        Ok(candidates)
    }

    /// Returns the positions of the devices in a slice that satisfy all selectors of an alternative.
    fn select(
        &mut self,
        request: &Request<'_>,
        alternative: &Alternative<'_>,
        slice: &Slice,
        index: &DeviceIndex,
    ) -> Result<Vec<usize>, EvaluationError> {
        let mut positions = Vec::new();
        'devices: for (position, device) in slice.devices.iter().enumerate() {
            if alternative.amount != Amount::All && !self.is_available(device, request, index) {
                continue;
            }
            // Later selectors may rely on earlier ones, such as the class's check of the driver.
            for selector in &alternative.selectors {
                if !selector.matches(device.for_selectors(), &mut self.budget)? {
                    continue 'devices;
                }
            }
            positions.push(position);
        }
        Ok(positions)
    }

    fn is_available(&self, device: &Device, request: &Request<'_>, index: &DeviceIndex) -> bool {
        let is_set_aside = index.assumed.get(&device.id).is_some_and(|claim| !self.own_claims.contains(claim));
        let is_taken = is_set_aside || index.is_allocated(&device.id);
        device.is_supported() && (request.admin_access || !is_taken)
    }
}
