//! The fuzz target for the device checkpoint.

use quorate_proto::clock::Instant;

use super::{checkpoint, ledger::Ledger};

const SEED: &str = r#"{"v1": {
    "resources": {"a.b/c": {"devices": {"a.b/c=x": {"is_healthy": true, "numa_nodes": [1]}},
        "has_preferences": false, "needs_pre_start": true, "cdi_kinds": ["a.b/d"]}},
    "grants": [{
        "request": {"container": {"uid": "1", "name": "app"}, "resource": "a.b/c", "count": 1, "sandbox": "0a"},
        "devices": ["a.b/c=x"],
        "edits": {"env": {"A": "1"}, "mounts": [{"source": "/a", "target": "/b", "read_only": true}],
            "device_files": [{"source": "/dev/a", "target": "/dev/b", "permissions": "rw"}],
            "annotations": {}, "cdi_devices": ["a.b/d=x"]}}],
    "claims": [{"pod": "1", "entry": "gpu",
        "claim": {"namespace": "shop", "name": "c", "uid": "2",
            "devices": [{"driver": "a.b", "pool": "p", "device": "y", "admin_access": false}]},
        "prepared": {"sandbox": "0a", "devices": [
            {"driver": "a.b", "pool": "p", "device": "y", "requests": ["r"], "cdi_devices": ["a.b/e=y"]}]}}],
    "slice_owners": ["a.b"]}}"#;

/// Decodes a device checkpoint, and restores the node's devices from it.
///
/// # Panics
/// Panics if the records do not survive another write, or if a grant outlives its pod.
pub fn restore_device_checkpoint(bytes: &[u8]) {
    let Ok(records) = checkpoint::decode(bytes) else { return };
    let rewritten = checkpoint::encode(&records).and_then(|text| checkpoint::decode(&text));
    assert_eq!(rewritten.ok().as_ref(), Some(&records));

    let mut ledger = Ledger::restore(records, Instant::default());
    ledger.allocate(&[], std::iter::empty(), &[]);
    assert!(ledger.records.grants.iter().all(|grant| grant.devices.is_empty()));
}

/// Returns the seeds of [`restore_device_checkpoint`].
#[must_use]
pub fn device_checkpoint_seeds() -> Vec<Vec<u8>> {
    vec![SEED.into()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checkpoint_with_any_damaged_byte_is_refused_or_restored() {
        let records = checkpoint::decode(SEED.as_bytes()).unwrap();
        assert_eq!(records.claims.of_pod("1").filter(|used| used.is_prepared_for("0a")).count(), 1);
        for position in 0..SEED.len() {
            assert!(checkpoint::decode(&SEED.as_bytes()[..position]).is_err());
            for byte in *b"\0\"=/9z" {
                let mut damaged = SEED.as_bytes().to_vec();
                damaged[position] = byte;
                restore_device_checkpoint(&damaged);
            }
        }
    }
}
