//! Tests with invalid manifests.

use std::fs;

use quorate_tests::e2e::{cluster::DevCluster, pods};

use super::expect_no_change;

pub(super) fn invalid_manifest_is_rejected_with_file_and_line(cluster: &DevCluster) {
    let file = |name: &str, text: &str| fs::write(cluster.directory().join(name), text).unwrap();
    let apply = |name: &str| expect_no_change(cluster, || cluster.run(&format!("apply -f {name}")));

    file("large.yaml", &pods::config_map("large", "text", &"x".repeat(2 << 20)));
    apply("large.yaml").assert_error(1, &["large"]);

    let misspelt = pods::deployment("web", 3).trim_start().replace("  replicas: 3", "  replica: 3");
    let line = 1 + misspelt.lines().position(|line| line.contains("replica:")).unwrap();
    file("misspelt.yaml", &misspelt);
    apply("misspelt.yaml").assert_error(1, &[&format!("misspelt.yaml:{line}"), "replica", "replicas"]);

    file("type.yaml", &pods::deployment("web", 3).trim_start().replace("replicas: 3", "replicas: three"));
    apply("type.yaml").assert_error_hint_optional(1, &["type.yaml:6", "replicas"]);

    file("indent.yaml", "apiVersion: v1\nkind: ConfigMap\n metadata:\n  name: a\n");
    apply("indent.yaml").assert_error_hint_optional(1, &["indent.yaml:3"]);

    file("kind.yaml", "apiVersion: apps/v1\nkind: Deploymint\nmetadata:\n  name: a\n");
    apply("kind.yaml").assert_error_hint_optional(1, &["kind.yaml", "Deploymint"]);

    // Valid objects in a file with an error are not applied either.
    file("both.yaml", &(pods::config_map("sound", "a", "b") + "---\n" + &misspelt));
    apply("both.yaml").assert_error(1, &["both.yaml", "replica"]);

    apply("nowhere.yaml").assert_error_hint_optional(1, &["nowhere.yaml"]);
}
