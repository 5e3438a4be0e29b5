//! The calls that prepare a pod's claims before its containers start, and unprepare them afterwards.
//!
//! Invariant: the calls for one claim never overlap, and no call delays another claim.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use quorate_objects::{
    kinds::PODS,
    resource_claim::pod_claims,
    snapshot::{Snapshot, Stored},
};
use quorate_plugins::dra::{CallError, PREPARE, UNPREPARE};
use quorate_runtime::{Container, ContainerSpec};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{
    claims::{ClaimUse, PreparedDevice},
    drivers::Driver,
    error::{ClaimFailure, Obstacle},
};
use crate::{
    device::{
        allocation::ContainerKey,
        ledger::{Delay, GRACE_PERIOD},
        prepare::{DelayNotice, EXPLAIN_AFTER},
        registry::DeviceManager,
    },
    pod::BoundPod,
};

/// Minimum time between two checks of a waiting container. A busy cluster changes all the time.
const RECHECK_INTERVAL: Duration = Duration::from_millis(100);

impl DeviceManager {
    /// Prepares all claims of a container's pod, and adds the container's CDI devices to its spec.
    /// Cancel safe.
    pub(crate) async fn prepare_claims(&self, container: &mut ContainerSpec) -> Result<(), ClaimFailure> {
        let stored = find_pod(&self.snapshot(), container)?;
        // A copy is read, so that the snapshot does not keep the parsed form.
        let entries: Vec<String> =
            pod_claims(&stored.object.clone()).iter().map(|entry| entry.name.to_owned()).collect();
        if entries.is_empty() {
            return Ok(());
        }
        let key = ContainerKey::new(&container.uid, &container.name);
        let notice = DelayNotice::new(self, &key);
        for entry in &entries {
            Box::pin(self.prepare_when_possible(container, entry, &notice)).await?;
        }

        let pod = BoundPod::from_stored(&stored, &self.inputs.node).ok_or(ClaimFailure::PodGone)?;
        let Some((declared, _)) = pod.containers().find(|(declared, _)| declared.name == container.name) else {
            return Ok(());
        };
        let state = self.state();
        let uses = state.ledger.records.claims.of_pod(&pod.reference.uid);
        for used in uses.filter(|used| used.is_prepared_for(&container.sandbox)) {
            for device in used.devices_of(declared) {
                container.plugin_devices.cdi_devices.extend(device.cdi_devices.iter().cloned());
            }
        }
        Ok(())
    }

    /// Waits out obstacles here, because the backoff of a failed start would outlast them by minutes.
    async fn prepare_when_possible(
        &self,
        container: &ContainerSpec,
        entry: &str,
        notice: &DelayNotice<'_>,
    ) -> Result<(), ClaimFailure> {
        let deadline = Instant::now() + GRACE_PERIOD;
        let mut snapshots = self.inputs.snapshots.clone();
        let mut changes = self.dra_changed.subscribe();
        loop {
            let obstacle = match self.prepare_entry(container, entry, notice).await {
                Err(ClaimFailure::Blocked(obstacle)) if Instant::now() < deadline => obstacle,
                outcome => return outcome,
            };
            notice.show(Delay::Claim(format!("waiting for the resource claim {entry}: {obstacle}")));
            sleep(RECHECK_INTERVAL).await;
            tokio::select! {
                Ok(()) = snapshots.changed() => {}
                Ok(()) = changes.changed() => {}
                () = sleep_until(deadline) => {}
            }
        }
    }

    async fn prepare_entry(
        &self,
        container: &ContainerSpec,
        entry: &str,
        notice: &DelayNotice<'_>,
    ) -> Result<(), ClaimFailure> {
        if self.is_prepared(&container.uid, entry, &container.sandbox) {
            return Ok(());
        }
        let Some(wanted) = resolve_entry(&self.snapshot(), container, entry)? else { return Ok(()) };
        if self.inputs.kubelet_dir.is_none() {
            // A simulated node runs no driver, and its containers need no device.
            let is_simulated = self.state().is_simulated;
            return if is_simulated { Ok(()) } else { Err(ClaimFailure::NoKubeletDirectory) };
        }
        let mut preparing = Box::pin(self.prepare_claim(&wanted, &container.sandbox));
        if let Ok(outcome) = timeout(EXPLAIN_AFTER, &mut preparing).await {
            return outcome;
        }
        let drivers = Vec::from_iter(wanted.claim.drivers()).join(", ");
        notice.show(Delay::Claim(format!("waiting for the resource claim {entry}: {PREPARE} of {drivers} is running")));
        preparing.await
    }

    async fn prepare_claim(&self, wanted: &ClaimUse, sandbox: &str) -> Result<(), ClaimFailure> {
        let _lock = self.claim_locks.lock(&wanted.claim.uid).await;
        // Another container of the pod may have held the lock.
        if self.is_prepared(&wanted.pod, &wanted.entry, sandbox) {
            return Ok(());
        }
        // This precedes the record, so that a pod whose driver never came can be deleted without it.
        let drivers = self.drivers_of(wanted)?;
        self.state().ledger.records.claims.add(wanted)?;
        self.save().await?;
        let claim = wanted.claim.to_message();
        let mut devices = Vec::new();
        for driver in &drivers {
            let response =
                driver.prepare(&claim).await.map_err(|cause| call_failure(PREPARE, driver, wanted, cause))?;
            for device in response {
                devices.push(PreparedDevice::parse(&driver.name, device)?);
            }
        }
        self.state().ledger.records.claims.set_prepared(wanted, sandbox, devices);
        Ok(self.save().await?)
    }

    /// Ends the uses of a pod whose containers have stopped. One claim that fails holds up no other.
    pub(crate) async fn release_claims(&self, pod: &str) -> Result<(), ClaimFailure> {
        let uses: Vec<ClaimUse> = self.state().ledger.records.claims.of_pod(pod).cloned().collect();
        let mut outcome = Ok(());
        for used in &uses {
            let released = Box::pin(self.release_claim(used)).await;
            outcome = outcome.and(released);
        }
        outcome
    }

    async fn release_claim(&self, used: &ClaimUse) -> Result<(), ClaimFailure> {
        let _lock = self.claim_locks.lock(&used.claim.uid).await;
        let is_last = self.state().ledger.records.claims.is_last(used);
        if is_last {
            let claim = used.claim.to_message();
            let drivers = self.drivers_of(used)?;
            for driver in &drivers {
                driver.unprepare(&claim).await.map_err(|cause| call_failure(UNPREPARE, driver, used, cause))?;
            }
        }
        self.state().ledger.records.claims.remove(used);
        // After a crash before the write, the next agent repeats the call, which is idempotent.
        self.unsaved.notify_one();
        self.dra_changed.send_replace(());
        Ok(())
    }

    /// Returns the UIDs of the pods that have a claim to release.
    pub(crate) fn pods_with_claims(&self) -> BTreeSet<String> {
        self.state().ledger.records.claims.pods()
    }

    /// Records the claims of the running pods after the checkpoint was lost, so that they are unprepared.
    pub(crate) fn recover_claims(&self, observed: &[&Container]) {
        let snapshot = self.snapshot();
        for stored in snapshot.pods_on_node(&self.inputs.node) {
            let pod = stored.object.clone();
            if !observed.iter().any(|container| container.pod.uid == pod.uid() && container.is_running_workload()) {
                continue;
            }
            for entry in pod_claims(&pod) {
                let recovered = ClaimUse::resolve(&snapshot, &pod, &entry).and_then(|wanted| match wanted {
                    Some(wanted) => self.state().ledger.records.claims.add(&wanted),
                    None => Ok(()),
                });
                if let Err(error) = recovered {
                    tracing::warn!(pod = pod.name(), %error, "a claim of a running pod will not be unprepared");
                }
            }
        }
        self.unsaved.notify_one();
    }

    fn is_prepared(&self, pod: &str, entry: &str, sandbox: &str) -> bool {
        let state = self.state();
        state.ledger.records.claims.of_pod(pod).any(|used| used.entry == entry && used.is_prepared_for(sandbox))
    }

    fn drivers_of(&self, used: &ClaimUse) -> Result<Vec<Driver>, Obstacle> {
        let state = self.state();
        let mut drivers = Vec::new();
        for name in used.claim.drivers() {
            let driver = state.dra_drivers.get(name).ok_or_else(|| Obstacle::NoDriver { driver: name.to_owned() })?;
            drivers.push(driver.clone());
        }
        Ok(drivers)
    }
}

fn find_pod(snapshot: &Snapshot, container: &ContainerSpec) -> Result<Arc<Stored>, ClaimFailure> {
    let stored = snapshot.find(&PODS, Some(container.namespace.as_str()), &container.pod);
    stored.filter(|stored| stored.object.uid() == container.uid).cloned().ok_or(ClaimFailure::PodGone)
}

/// Reads the pod again, because its status may only now name the claim of a template.
fn resolve_entry(snapshot: &Snapshot, container: &ContainerSpec, name: &str) -> Result<Option<ClaimUse>, ClaimFailure> {
    let pod = find_pod(snapshot, container)?.object.clone();
    let Some(entry) = pod_claims(&pod).into_iter().find(|entry| entry.name == name) else { return Ok(None) };
    Ok(ClaimUse::resolve(snapshot, &pod, &entry)?)
}

fn call_failure(method: &'static str, driver: &Driver, used: &ClaimUse, cause: CallError) -> ClaimFailure {
    ClaimFailure::Call { method, driver: driver.name.clone(), claim: used.claim.name.clone(), cause }
}
