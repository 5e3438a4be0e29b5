//! Updates of a project's images.

use std::fs;

use quorate_tests::e2e::cluster::DevCluster;

use super::{PROJECT, push_image, start_registry, wait_for_page, wait_for_words};

#[test]
fn new_image_is_announced_or_deployed_and_a_bad_one_is_taken_back_with_its_data() {
    let cluster = DevCluster::single_node();
    let registry = start_registry(&["n1"]);
    let deploy = |update: &str| {
        fs::write(cluster.directory().join("compose.yaml"), PROJECT.replace("VERSION", "v1")).unwrap();
        fs::write(cluster.directory().join(".env"), format!("UPDATE='{update}'")).unwrap();
        let _ = cluster.run_ok("compose -p shop up -d --wait");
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
    let _ = cluster.run_ok("compose -p shop stop");
    assert!(cluster.run_ok("follow run shop.images").contains("the project is stopped"));
    let _ = cluster.run_ok("compose -p shop down");
    assert_eq!(cluster.run_ok("follow list"), "");
}
