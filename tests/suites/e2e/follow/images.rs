//! Updates of a project's images.

use std::fs;

use quorate_tests::e2e::{cluster::DevCluster, registry::Layer};
use serde_json::json;

use super::{LimitedUser, PROJECT, push_image, start_registry, wait_for_page, wait_for_words};

#[test]
fn new_image_is_announced_or_deployed_and_a_bad_one_is_taken_back_with_its_data() {
    let cluster = DevCluster::single_node();
    let registry = start_registry(&["n1"]);
    let author = LimitedUser::add(&cluster, "ci", "admin");
    let deploy = |update: &str| {
        fs::write(cluster.directory().join("compose.yaml"), PROJECT.replace("VERSION", "v1")).unwrap();
        fs::write(cluster.directory().join(".env"), format!("UPDATE='{update}'")).unwrap();
        author.succeed("compose -p shop up -d --wait");
    };
    deploy("");
    let _ = cluster.run_ok("compose -p shop exec -T web /busybox sed -i s/new/tea/ /data/orders");

    push_image(&registry, "2");
    deploy("notify");
    wait_for_words(|| cluster.run("problems"), &["ImageUpdateAvailable", "app:stable"]);
    wait_for_page(1, "v1 1 new");

    // A source that is new has not checked the tag, so its schedule is due.
    let _ = cluster.run_ok("follow remove shop.images");
    deploy("* * * * *");
    wait_for_page(1, "v1 2 tea");
    wait_for_words(|| cluster.run("follow list"), &["current"]);
    assert!(cluster.run_ok("compose -p shop history").contains("update of web="));
    deploy("* * * * *");
    wait_for_page(1, "v1 2 tea");

    push_image(&registry, "bad");
    cluster.run("follow run shop.images").assert_error_hint_optional(1, &["is back at release", "exited with code 3"]);
    wait_for_page(1, "v1 2 tea");
    wait_for_words(|| cluster.run("problems"), &["ImageUpdateFailed"]);

    push_image(&registry, "3");
    author.succeed("follow run shop.images");
    wait_for_page(1, "v1 3 tea");

    push_image(&registry, "4");
    let _ = cluster.run_ok("compose -p shop stop");
    assert!(cluster.run_ok("follow run shop.images").contains("it is stopped"));
    let _ = cluster.run_ok("compose -p shop down");
    assert_eq!(cluster.run_ok("follow list"), "");
}

#[test]
fn update_has_the_health_check_of_its_image_and_outlasts_a_bad_one_and_a_stopped_service() {
    let cluster = DevCluster::single_node();
    let (registry, author) = (start_registry(&["n1"]), LimitedUser::add(&cluster, "ci", "admin"));
    let push = |version: &str, healthy: &str| {
        let test = json!(["CMD", "/busybox", "sh", "-c", format!("test $IMAGE = {healthy}")]);
        let check = json!({"Test": test, "Interval": 1_000_000_000, "Retries": 2});
        registry.push(
            "stable",
            &json!({"Env": [format!("IMAGE={version}")], "Healthcheck": check}),
            vec![Layer::busybox()],
        );
    };
    let service = "{image: '127.0.0.1:5099/app:stable', init: true, restart: always, command: [/busybox, sleep, 1d], \
                   x-quorate: {update: '0 0 29 2 *'}}";
    fs::write(cluster.directory().join("compose.yaml"), format!("services: {{web: {service}, idle: {service}}}"))
        .unwrap();
    let image = || author.succeed("compose -p shop exec -T web /busybox env");
    push("one", "one");
    author.succeed("compose -p shop up");
    author.succeed("compose -p shop stop idle");

    push("two", "two");
    let output = author.succeed("follow run shop.images");
    assert!(output.contains("service idle is not updated") && image().contains("IMAGE=two"), "{output}");
    push("bad", "other");
    author.run("follow run shop.images").assert_error_hint_optional(1, &["web"]);
    push("three", "three");
    author.succeed("follow run shop.images");
    wait_for_words(|| author.run("compose -p shop exec -T web /busybox env"), &["IMAGE=three"]);
    assert!(!author.succeed("compose -p shop ps").contains("idle"));
}
