//! Tests of projected service account tokens.

use std::sync::atomic::Ordering;

use super::*;

#[tokio::test(start_paused = true)]
async fn token_waits_for_its_account_and_rotates_without_restart() {
    let sim = sim();
    let account = |uid| json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default", "namespace": "shop", "uid": uid}});
    let mut spec = web();
    let sources = json!([{"serviceAccountToken": {"path": "token", "expirationSeconds": 1000}}]);
    spec["volumes"] = json!([{"name": "api", "projected": {"sources": sources}}]);
    spec["containers"][0]["volumeMounts"] = json!([{"name": "api", "mountPath": "/api"}]);
    sim.store.pod("web", spec);
    let is_waiting = |store: &FakeStore| store.status("web").unwrap_or_default().to_string().contains("serviceaccount");
    sim.store.until("the pod reports its missing account", is_waiting).await;
    sim.store.put(account("first"));
    sim.store.until_ready("web").await;

    let issued_after = async |seconds| {
        tokio::time::sleep(Duration::from_secs(seconds)).await;
        sim.running.token_key.signed.load(Ordering::SeqCst)
    };
    assert_eq!([issued_after(790).await, issued_after(20).await], [1, 2], "rotation is due at 80% of the lifetime");
    sim.store.put(account("second"));
    assert_eq!(issued_after(1).await, 3, "a recreated account needs a new token");
    sim.clock.step(Duration::from_secs(86_400));
    assert_eq!([issued_after(6).await, issued_after(120).await], [4, 4], "a step of the time needs one new token");
    assert_eq!(restarts(&sim.store, "web"), 0);
    sim.running.stop().await;
}
