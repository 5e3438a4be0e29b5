//! Tests of who writes image pins and where they are stored, with a real daemon on loopback.

use quorate_tests::{
    e2e::wait::wait_for,
    loopback::{LoopbackCluster, WAIT_TIMEOUT},
};
use serde_json::{Value, json};

const PIN: &str = "images.quorate.dev/main";

fn pod_template(app: &str, image: &str, restart_policy: &str) -> Value {
    json!({"metadata": {"labels": {"app": app}}, "spec": {"restartPolicy": restart_policy,
        "terminationGracePeriodSeconds": 1, "containers": [{"name": "main", "image": image}]}})
}

fn job(name: &str, image: &str) -> Value {
    json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": name},
        "spec": {"template": pod_template(name, image, "Never")}})
}

fn get(cluster: &LoopbackCluster, what: &str) -> Value {
    serde_json::from_str(&cluster.wait_for_output("n1", &format!("get {what} -o json"), |_| true)).unwrap()
}

/// Waits until `count` pods of an app have a container, and returns the IDs of their images.
fn image_ids(cluster: &LoopbackCluster, app: &str, count: usize) -> Vec<String> {
    wait_for(&format!("the containers of {app}"), WAIT_TIMEOUT, || {
        let pods = get(cluster, &format!("pods -l app={app}"));
        let ids = pods["items"].as_array().unwrap().iter().map(|pod| &pod["status"]["containerStatuses"][0]["imageID"]);
        let ids: Vec<String> = ids.filter_map(Value::as_str).filter(|id| !id.is_empty()).map(str::to_owned).collect();
        if ids.len() == count { Ok(ids) } else { Err(pods.to_string()) }
    })
}

#[test]
fn written_pin_does_not_change_the_image_that_runs() {
    let mut cluster = LoopbackCluster::new();
    cluster.start("n1", None);
    let [allowed, forbidden] = ["allowed", "forbidden"].map(|name| {
        cluster.apply("n1", name, &job(name, &format!("{name}:1")).to_string());
        image_ids(&cluster, name, 1).remove(0)
    });
    assert_ne!(allowed, forbidden);
    let annotations = json!({PIN: format!("allowed:1 {forbidden}")});

    let mut forged = job("created", "allowed:1");
    forged["metadata"]["annotations"] = annotations.clone();
    let applied = cluster.run_with_stdin("n1", "apply -f -", &forged.to_string());
    assert_eq!(image_ids(&cluster, "created", 1), [allowed.as_str()]);
    assert!(applied.stderr.contains("only the cluster pins images"), "{applied}");

    let cron = json!({"apiVersion": "batch/v1", "kind": "CronJob", "metadata": {"name": "cron"}, "spec": {
        "schedule": "0 0 1 1 *", "suspend": true,
        "jobTemplate": {"metadata": {"annotations": annotations}, "spec": job("copied", "allowed:1")["spec"]}}});
    cluster.apply("n1", "cron", &cron.to_string());
    let _ = cluster.run_on("n1", "create job copied --from=cronjob/cron").expect_success();
    assert_eq!(image_ids(&cluster, "copied", 1), [allowed.as_str()]);

    let deployment = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"},
        "spec": {"selector": {"matchLabels": {"app": "web"}}, "template": pod_template("web", "allowed:1", "Always")}});
    cluster.apply("n1", "web", &deployment.to_string());
    image_ids(&cluster, "web", 1);
    let sets = get(&cluster, "rs -l app=web");
    let set = sets["items"][0]["metadata"]["name"].as_str().unwrap();
    let patch = json!({"metadata": {"annotations": annotations}}).to_string();
    let socket = format!("unix://{}", cluster.data_dir("n1").join("api.sock").display());
    let _ = cluster.run(&["--endpoint", &socket, "patch", "rs", set, "-p", &patch]).expect_success();
    let _ = cluster.run_on("n1", "scale deploy/web --replicas 2").expect_success();
    assert_eq!(image_ids(&cluster, "web", 2), [allowed.as_str(); 2]);
}

#[test]
fn pins_of_a_job_are_kept_beside_it_and_deleted_with_it() {
    let mut cluster = LoopbackCluster::new();
    cluster.start("n1", None);
    cluster.apply("n1", "once", &job("once", "work:1").to_string());
    let id = image_ids(&cluster, "once", 1).remove(0);
    let job = get(&cluster, "job once");
    assert!(job["metadata"]["annotations"][PIN].is_null(), "{job}");
    let record = get(&cluster, &format!("controllerrevision image-pins-{}", job["metadata"]["uid"].as_str().unwrap()));
    assert_eq!(record["metadata"]["annotations"][PIN], format!("work:1 {id}"));

    let _ = cluster.run_on("n1", "delete job once --cascade orphan").expect_success();
    cluster.wait_for_output("n1", "get controllerrevisions -o name", |names| names.trim().is_empty());
}
