//! The checks before a Compose release, and the ways back from it.

use quorate_tests::e2e::{cluster::DevCluster, compose::ProjectDirectory};

use crate::compose_recovery::mount_own_srv;

const SERVER: &str = "image: guestbook/nginx:1, restart: always, stop_grace_period: 1s";

fn create_shop(cluster: &DevCluster) -> ProjectDirectory<'_> {
    cluster.load_guestbook_images();
    // The default directory is below `/run`, whose files count as no data.
    mount_own_srv(cluster, "n1");
    ProjectDirectory::create(cluster, "n1", "/srv/shop")
}

#[test]
fn trial_pod_has_a_controller_like_the_real_ones() {
    let cluster = DevCluster::single_node();
    let shop = create_shop(&cluster);
    let policy = "
{apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingAdmissionPolicy, metadata: {name: pods}, spec: {
  matchConstraints: {resourceRules: [{apiGroups: [''], apiVersions: [v1], operations: [CREATE], resources: [pods]}]},
  validations: [{expression: 'has(object.spec.containers[0].resources.limits)', message: needs limits},
    {expression: 'has(object.metadata.ownerReferences)', message: needs a controller}]}}
---
{apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingAdmissionPolicyBinding, metadata: {name: pods},
  spec: {policyName: pods, validationActions: [Deny]}}";
    let _ = cluster.run_with_stdin("apply -f -", policy).expect_success();
    shop.write("compose.yaml", &format!("services: {{web: {{{SERVER}, command: sleep 3600, mem_limit: 64m}}}}"));
    let _ = shop.compose_ok("up");
}
