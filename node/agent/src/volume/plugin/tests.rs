//! Tests of the dispatcher and the usage cache, with a plugin that hangs.

use std::{future::pending, time::Duration};

use futures_util::FutureExt as _;
use quorate_runtime::{
    simulated::{self, Simulated},
    testing::TestClock,
};
use serde_json::json;

use super::*;
use crate::pod::tests::bound;

/// A plugin for `emptyDir` volumes that hangs when it publishes or releases, and when it measures
/// the pod `stuck`.
struct Hanging;

#[async_trait]
impl VolumePlugin for Hanging {
    fn handles(&self, source: &VolumeSource) -> bool {
        matches!(source, VolumeSource::Empty { .. })
    }

    async fn prepare(&self, _pod: &PodRef, _volumes: &[Volume]) -> Result<(), RuntimeError> {
        Ok(())
    }

    async fn publish(&self, _pod: &PodRef, _volumes: &[Volume]) -> Result<Published, RuntimeError> {
        pending().await
    }

    async fn release(&self, _uid: &str) -> Result<(), RuntimeError> {
        pending().await
    }

    async fn measure(&self, pod: &PodRef) -> BTreeMap<String, VolumeStats> {
        if pod.name == "stuck" {
            pending::<()>().await;
        }
        BTreeMap::from([("data".to_owned(), VolumeStats { used: Some(7), ..VolumeStats::default() })])
    }

    async fn pods(&self) -> Result<Vec<String>, RuntimeError> {
        Ok(vec!["uid-orphan".to_owned()])
    }
}

fn volumes() -> Volumes {
    let config =
        simulated::Config { node: "n1".into(), pod_range: "10.214.1.0/24".parse().unwrap(), cpus: 4, memory: 8 << 30 };
    let runtime = Arc::new(Simulated::new(config, Arc::new(TestClock::new())));
    Volumes::new(Arc::new(runtime), None, Arc::new(Hanging))
}

#[tokio::test(start_paused = true)]
async fn local_volumes_are_mounted_and_released_before_a_hanging_plugin() {
    let volumes = volumes();
    let pod = bound("web", json!({"containers": []})).reference;
    let data = [Volume {
        name: "data".into(),
        source: VolumeSource::Empty { memory: false, size: None, no_exec: false },
        group: None,
    }];
    let step = watch::Sender::new(String::new());
    assert!(volumes.set_up(&pod, &data, &step).now_or_never().is_none());
    assert_eq!(*step.borrow(), "waiting for volumes to be mounted: data");
    assert_eq!(Vec::from_iter(volumes.pods().await.unwrap()), ["uid-orphan", "uid-web"]);

    assert!(volumes.release(&pod.uid).now_or_never().is_none());
    assert_eq!(Vec::from_iter(volumes.pods().await.unwrap()), ["uid-orphan"]);
}

#[tokio::test(start_paused = true)]
async fn hanging_measurement_hides_only_its_pod_and_is_awaited_once() {
    let volumes = volumes();
    let container = json!({"name": "c", "volumeMounts": [{"name": "data", "mountPath": "/data"}]});
    let volume = json!({"name": "data", "persistentVolumeClaim": {"claimName": "rows"}});
    let spec = json!({"containers": [container], "volumes": [volume]});
    let pods = ["stuck", "web"].map(|name| bound(name, spec.clone()));
    let expected = [MeasuredVolume {
        pod: pods[1].reference.clone(),
        name: "data".into(),
        claim: Some("rows".into()),
        stats: VolumeStats { used: Some(7), ..VolumeStats::default() },
    }];
    for limit in [Duration::from_secs(3), Duration::from_millis(1)] {
        assert_eq!(tokio::time::timeout(limit, volumes.stats(&pods)).await.unwrap(), expected);
    }
}
