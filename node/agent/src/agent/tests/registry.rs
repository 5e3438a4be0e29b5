//! Pods whose images are in a registry that lets in only who has a secret for it.

use quorate_objects::k8s::ByteString;

use super::*;
use crate::runtime::docker::tests::registry::Registry;

/// What a pod has written, once it has.
async fn written(agent: &Agent, pod: &str) -> String {
    loop {
        let text = text(agent, &logs(pod, "web")).await;
        if !text.is_empty() {
            return text;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test]
async fn on_docker_a_private_image_is_pulled_with_the_pods_secret_and_a_rollout_keeps_it_though_its_tag_moves() {
    let engine = Engine::start().await;
    let (registry, client) = (Registry::start().await, engine.client().await);
    let repository = format!("{}/team/web", registry.address);
    let image = format!("{repository}:1");
    registry.publish(&engine, &client, &repository, "one").await;
    let store = Store::new();
    let running = on(&engine, &store);
    let pod = |secrets: serde_json::Value| {
        json!({"terminationGracePeriodSeconds": 1, "imagePullSecrets": secrets, "containers": [{"name": "web", "image": image,
            "imagePullPolicy": "Always", "command": ["/bin/sh", "-c", "echo $(busybox cat /text); trap 'exit 0' TERM; busybox sleep 600 & wait"]}]})
    };

    store.pod("stranger", pod(json!([{"name": "registry"}])));
    let why = |store: &Store| {
        let status = store.status("stranger").unwrap_or_default();
        status["containerStatuses"][0]["state"]["waiting"]["message"].as_str().unwrap_or_default().to_owned()
    };
    store.until("it is refused", |store| why(store).contains("there is no secret `registry`")).await;
    assert!(why(&store).contains("name a secret for the registry in `imagePullSecrets`"), "{}", why(&store));

    let users = json!({"auths": {(&registry.address): {"username": "user", "password": "secret"}}}).to_string();
    store.put(json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "registry", "namespace": "shop"},
        "type": "kubernetes.io/dockerconfigjson", "data": {".dockerconfigjson": ByteString(users.into_bytes())}}));
    store.until_ready("stranger").await;
    store.pod_of("web", "web-1", pod(json!([{"name": "registry"}])));
    store.until_ready("web-1").await;
    assert_eq!(written(&running.agent, "web-1").await, "one\n");
    let events = store.events();
    let pulled = format!("Pulled Successfully pulled image {image:?} in ");
    assert!(events.iter().any(|event| event.starts_with(&pulled) && event.ends_with(" bytes.")), "{events:#?}");

    // The tag moves, and nothing is left of the first image here: it is still in the registry, by its digest.
    for name in ["stranger", "web-1"] {
        store.delete(name, 1);
        store.until("it is gone", |store| store.status(name).is_none()).await;
    }
    let ours = async || {
        let images = engine.runtime.images().await.unwrap().into_iter();
        images.filter(|held| held.ours && held.names.iter().any(|name| name.contains(&repository))).collect::<Vec<_>>()
    };
    let brought = ours().await;
    assert_eq!(brought.len(), 1, "what was pulled is known as ours: {brought:?}");
    engine.runtime.discard(&brought[0]).await.unwrap();
    assert!(engine.runtime.image(&brought[0].id).await.unwrap().is_none());
    registry.publish(&engine, &client, &repository, "two").await;
    store.pod_of("web", "web-2", pod(json!([{"name": "registry"}])));
    store.pod_of("next", "next-1", pod(json!([{"name": "registry"}])));
    store.until_ready("web-2").await;
    store.until_ready("next-1").await;
    assert_eq!(written(&running.agent, "web-2").await, "one\n");
    assert_eq!(written(&running.agent, "next-1").await, "two\n");

    for name in ["web-2", "next-1"] {
        store.delete(name, 1);
        store.until("it is gone", |store| store.status(name).is_none()).await;
    }
    for image in ours().await {
        engine.runtime.discard(&image).await.unwrap();
    }
    running.stop().await;
}
