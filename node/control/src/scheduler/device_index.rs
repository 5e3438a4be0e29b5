//! The devices that ResourceSlices publish, and which of them are allocated.
//!
//! Invariant: between scheduling passes, the index depends only on the snapshot.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, OnceLock},
};

use quorate_cel::device::Device as CelDevice;
use quorate_objects::{object::Object, resource_claim::allocated_devices, snapshot::Difference};
use quorate_proto::kv::key::Key;
use serde_json::Value;

use crate::object::{edit::number, node_affinity::NodeAffinity};

/// Alpha fields that restrict the use of a device. A device that has one is never allocated.
const UNSUPPORTED_FIELDS: [&str; 7] = [
    "bindingConditions",
    "bindingFailureConditions",
    "bindsToNode",
    "consumesCounters",
    "nodeName",
    "nodeSelector",
    "taints",
];

/// The identity of a pool.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PoolId {
    pub(super) driver: Arc<str>,
    pub(super) name: Arc<str>,
}

/// The identity of a device.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct DeviceId {
    pub(super) pool: PoolId,
    pub(super) name: String,
}

/// A published device.
#[derive(Debug)]
pub(super) struct Device {
    pub(super) id: DeviceId,
    /// The entry in the slice's `spec.devices`.
    definition: Value,
    /// Converted on first use.
    for_selectors: OnceLock<CelDevice>,
}

impl Device {
    /// Returns the device as selectors see it.
    pub(super) fn for_selectors(&self) -> &CelDevice {
        self.for_selectors.get_or_init(|| CelDevice::new(&self.id.pool.driver, &self.definition))
    }

    /// Looks up an attribute by its fully qualified name. A driver may omit its own domain.
    pub(super) fn attribute(&self, qualified: &str) -> Option<&Value> {
        let attributes = &self.definition["attributes"];
        let own = qualified.split_once('/').filter(|(domain, _)| **domain == *self.id.pool.driver);
        attributes.get(qualified).or_else(|| attributes.get(own?.1))
    }

    /// Returns whether the scheduler can honour everything that the device declares.
    pub(super) fn is_supported(&self) -> bool {
        UNSUPPORTED_FIELDS.iter().all(|field| match &self.definition[*field] {
            Value::Null | Value::Bool(false) => true,
            Value::String(text) => text.is_empty(),
            Value::Array(items) => items.is_empty(),
            Value::Object(fields) => fields.is_empty(),
            Value::Bool(true) | Value::Number(_) => false,
        })
    }
}

/// The nodes that can use the devices of a slice.
#[derive(Debug)]
pub(super) enum Reach {
    Node(String),
    /// The nodes that match a selector with this single term.
    Selected {
        term: Value,
        affinity: NodeAffinity,
    },
    AllNodes,
    /// The slice selects nodes per device, or its selector is invalid.
    Nowhere,
}

impl Reach {
    fn from_slice(slice: &Object) -> Self {
        if let Some(node) = slice.text(&["spec", "nodeName"]).filter(|node| !node.is_empty()) {
            return Self::Node(node.to_owned());
        }
        if slice.at(&["spec", "allNodes"]) == Some(&Value::Bool(true)) {
            return Self::AllNodes;
        }
        let terms = slice.items(&["spec", "nodeSelector", "nodeSelectorTerms"]);
        match (terms, NodeAffinity::from_node_selector(slice.at(&["spec", "nodeSelector"]))) {
            ([term], Ok(affinity)) => Self::Selected { term: term.clone(), affinity },
            _ => Self::Nowhere,
        }
    }

    fn includes(&self, node: &Object) -> bool {
        match self {
            Self::Node(name) => name == node.name(),
            Self::Selected { affinity, .. } => affinity.allows(node),
            Self::AllNodes => true,
            Self::Nowhere => false,
        }
    }
}

/// A parsed ResourceSlice.
#[derive(Debug)]
pub(super) struct Slice {
    pub(super) key: Key,
    pub(super) pool: PoolId,
    generation: i64,
    /// The number of slices in this generation of the pool.
    slice_count: usize,
    pub(super) reach: Reach,
    pub(super) devices: Vec<Device>,
}

impl Slice {
    fn new(key: &Key, slice: &Object) -> Self {
        let pool = PoolId {
            driver: slice.text(&["spec", "driver"]).unwrap_or_default().into(),
            name: slice.text(&["spec", "pool", "name"]).unwrap_or_default().into(),
        };
        let devices = slice.items(&["spec", "devices"]).iter().map(|definition| Device {
            id: DeviceId { pool: pool.clone(), name: definition["name"].as_str().unwrap_or_default().to_owned() },
            definition: definition.clone(),
            for_selectors: OnceLock::new(),
        });
        let devices = devices.collect();
        let slice_count = number(slice, &["spec", "pool", "resourceSliceCount"]).unwrap_or_default();
        Self {
            key: key.clone(),
            pool,
            generation: number(slice, &["spec", "pool", "generation"]).unwrap_or_default(),
            slice_count: usize::try_from(slice_count).unwrap_or_default(),
            reach: Reach::from_slice(slice),
            devices,
        }
    }

    /// Returns the slice's group in [`DeviceIndex::by_node`].
    fn group(&self) -> &str {
        if let Reach::Node(name) = &self.reach { name } else { SHARED }
    }
}

/// The state of the newest generation of a pool.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PoolState {
    Complete,
    /// The driver has not published all slices yet.
    Incomplete,
    /// A device name occurs twice.
    Invalid,
}

type Slices = BTreeMap<Key, Arc<Slice>>;

/// The slices of one pool, of all generations.
#[derive(Debug, Default)]
struct Pool {
    slices: Slices,
    /// The newest generation and its state. Computed on first use.
    newest: OnceLock<(i64, PoolState)>,
}

impl Pool {
    fn newest(&self) -> (i64, PoolState) {
        *self.newest.get_or_init(|| {
            let generation = self.slices.values().map(|slice| slice.generation).max().unwrap_or_default();
            let current: Vec<_> = self.slices.values().filter(|slice| slice.generation == generation).collect();
            let mut names = BTreeSet::new();
            let state = if !current.iter().flat_map(|slice| &slice.devices).all(|device| names.insert(&device.id.name))
            {
                PoolState::Invalid
            } else if current.iter().all(|slice| slice.slice_count == current.len()) {
                PoolState::Complete
            } else {
                PoolState::Incomplete
            };
            (generation, state)
        })
    }
}

/// The group of the slices that do not name one node. No node has this name.
const SHARED: &str = "";

/// All published devices and their use.
#[derive(Debug, Default)]
pub(super) struct DeviceIndex {
    slices: Slices,
    pools: BTreeMap<PoolId, Pool>,
    /// The slices by node name, or under [`SHARED`].
    by_node: BTreeMap<String, Slices>,
    /// The number of claims that own each device. Another scheduler may have allocated one twice.
    allocated: BTreeMap<DeviceId, usize>,
    /// The devices that the current pass has set aside, each with its claim.
    pub(super) assumed: BTreeMap<DeviceId, Key>,
}

impl DeviceIndex {
    /// Applies a change of a ResourceSlice.
    pub(super) fn update_slice(&mut self, Difference { key, before, after }: Difference<'_>) {
        // Every allocation rewrites its slices unchanged.
        if before.map(|stored| &stored.object) == after.map(|stored| &stored.object) {
            return;
        }
        if let Some(slice) = self.slices.remove(key) {
            let pool = self.pools.entry(slice.pool.clone()).or_default();
            pool.slices.remove(key);
            pool.newest = OnceLock::new();
            if pool.slices.is_empty() {
                self.pools.remove(&slice.pool);
            }
            let group = self.by_node.entry(slice.group().to_owned()).or_default();
            group.remove(key);
            if group.is_empty() {
                self.by_node.remove(slice.group());
            }
        }
        let Some(stored) = after else { return };
        let slice = Arc::new(Slice::new(key, &stored.object));
        let pool = self.pools.entry(slice.pool.clone()).or_default();
        pool.slices.insert(key.clone(), Arc::clone(&slice));
        pool.newest = OnceLock::new();
        self.by_node.entry(slice.group().to_owned()).or_default().insert(key.clone(), Arc::clone(&slice));
        self.slices.insert(key.clone(), slice);
    }

    /// Applies a change of a ResourceClaim.
    pub(super) fn update_claim(&mut self, Difference { before, after, .. }: Difference<'_>) {
        for device in before.into_iter().flat_map(|claim| owned_devices(&claim.object)) {
            if let Some(owners) = self.allocated.remove(&device).filter(|owners| *owners > 1) {
                self.allocated.insert(device, owners - 1);
            }
        }
        for device in after.into_iter().flat_map(|claim| owned_devices(&claim.object)) {
            *self.allocated.entry(device).or_default() += 1;
        }
    }

    /// Returns whether a stored claim owns a device.
    pub(super) fn is_allocated(&self, device: &DeviceId) -> bool {
        self.allocated.contains_key(device)
    }

    /// Returns the current slices that a node can use, each with the state of its pool. The node's own
    /// come first, so that shared devices remain for other nodes.
    pub(super) fn slices_for(&self, node: &Object) -> Vec<(&Arc<Slice>, PoolState)> {
        let groups = [node.name(), SHARED].into_iter().filter_map(|group| self.by_node.get(group));
        let mut found = Vec::new();
        for slice in groups.flat_map(BTreeMap::values).filter(|slice| slice.reach.includes(node)) {
            if let Some((generation, state)) = self.pools.get(&slice.pool).map(Pool::newest)
                && generation == slice.generation
            {
                found.push((slice, state));
            }
        }
        found
    }

    /// Returns the keys of the slices that list a device, also those of outdated generations.
    pub(super) fn slices_listing(&self, device: &DeviceId) -> Vec<Key> {
        let slices = self.pools.get(&device.pool).into_iter().flat_map(|pool| pool.slices.values());
        let listing = slices.filter(|slice| slice.devices.iter().any(|listed| listed.id.name == device.name));
        listing.map(|slice| slice.key.clone()).collect()
    }
}

/// Returns the devices that a claim keeps from other claims.
fn owned_devices(claim: &Object) -> Vec<DeviceId> {
    let owned = allocated_devices(claim).into_iter().filter(|device| !device.admin_access);
    owned
        .map(|device| DeviceId {
            pool: PoolId { driver: device.driver.into(), name: device.pool.into() },
            name: device.device.to_owned(),
        })
        .collect()
}
