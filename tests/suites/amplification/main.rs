//! The gate against amplification: no small object may cost one of its consumers much memory or work.
//!
//! `generator` repeats the parts of valid objects of every kind, `cluster` passes them through the consumers,
//! and `meter` compares what each one allocates with the size of its input. The tests have a program of
//! their own, because they replace the allocator.

mod agent;
mod cluster;
mod generator;
mod meter;
mod request_cost;

use std::collections::BTreeSet;

use quorate_proto::{
    rpc::{
        Reference,
        write::{Patch, PatchType, WriteOperation},
    },
    testing::SeededRandom,
};
use quorate_schema::schema;
use quorate_tests::seeds;
use serde_json::{Value, json};

use self::{
    cluster::{Cluster, document},
    generator::{Group, Mutation},
    meter::Meter,
};

#[test]
fn every_kind_has_a_valid_seed() {
    let (groups, cluster) = (Group::all(), Cluster::new());
    let covered: BTreeSet<&str> = groups.iter().flat_map(Group::kinds).collect();
    let missing: Vec<&str> = schema::kinds().map(|kind| &*kind.kind).filter(|kind| !covered.contains(kind)).collect();
    assert_eq!(missing, [""; 0], "add these kinds to seeds.yaml");

    let create = |group: &Group| cluster.clone().create_all(&group.generate(&[]), &mut Meter::default()).err();
    assert_eq!(groups.iter().filter_map(create).collect::<Vec<String>>(), [""; 0]);
}

#[test]
fn generated_objects_cost_a_bounded_multiple_of_their_size() {
    let (groups, cluster) = (Group::all(), Cluster::new());
    let mut total = Meter::default();
    for seed in seeds::from_env_or(1..=1) {
        let indexes = (0..groups.len() as u64).collect();
        let run = |index: u64| explore(&groups[index as usize], &cluster, &SeededRandom::new(seed << 16 | index));
        for (_, meter) in seeds::run(indexes, run) {
            total.absorb(meter.unwrap());
        }
    }
    total.assert_within_bounds();
    total.assert_every_consumer_ran();
}

/// Tries the mutations of a group on the API one by one. Those that it accepts reach the other consumers in
/// combinations, and those of placeholders also alone, where no other limit can hide their effect.
fn explore(group: &Group, cluster: &Cluster, random: &SeededRandom) -> Meter {
    let mut meter = Meter::default();
    let mut accepted = Vec::new();
    for alternatives in group.mutations(random) {
        accepted.extend(alternatives.into_iter().find(|mutation| {
            let alone = std::slice::from_ref(mutation);
            meter.start_case(group.describe(alone));
            cluster.clone().create_all(&group.generate(alone), &mut meter).is_ok()
        }));
    }
    let alone = accepted.iter().filter(|mutation| mutation.has_placeholder).map(|mutation| vec![mutation.clone()]);
    for mutations in alone.chain(generator::combine(&accepted, random)) {
        meter.start_case(group.describe(&mutations));
        let mut cluster = cluster.clone();
        // The API may refuse a combination, and the objects that it has stored until then remain.
        cluster.create_all(&group.generate(&mutations), &mut meter).ok();
        cluster.consume(&mut meter);
    }
    meter
}

/// Returns the objects of the first group that has these fields, each repeated.
fn repeated(fields: &[(&str, &str)], count: usize) -> Vec<Value> {
    let generate = |group: &Group| {
        let mutations = fields.iter().map(|(kind, path)| group.repetition(kind, path, count));
        Some(group.generate(&mutations.collect::<Option<Vec<Mutation>>>()?))
    };
    Group::all().iter().find_map(generate).unwrap()
}

#[test]
fn doubling_variables_reach_the_agent_and_fail_alone() {
    let mut meter = Meter::default();
    for (count, expected) in [(1, "ContainerCreating"), (24, "is longer than 128 KiB")] {
        let mut cluster = Cluster::new();
        let objects = repeated(&[("DaemonSet", "spec.template.spec.containers[].env")], count);
        cluster.create_all(&objects, &mut meter).unwrap();
        let status = cluster.consume(&mut meter).unwrap();
        meter.assert_within_bounds();
        assert!(status.contains(expected), "{status}");
    }
}

/// The products of two lists that only a limit keeps small. They bypass the API, as stored objects have.
#[test]
fn stored_products_of_lists_are_bounded() {
    let cases: [&[(&str, &str)]; 12] = [
        &[("ConfigMap", "data"), ("Pod", "spec.containers[].envFrom")],
        &[("ConfigMap", "data"), ("Pod", "spec.containers")],
        &[("Service", "spec.ports"), ("Pod", "spec.containers")],
        &[("Secret", "data"), ("Pod", "spec.volumes[].projected.sources")],
        &[("Pod", "metadata.annotations"), ("Pod", "spec.volumes[].downwardAPI.items")],
        &[("Service", "spec.ports"), ("Service", "spec.externalIPs")],
        &[("Service", "spec.ports"), ("EndpointSlice", "ports"), ("EndpointSlice", "endpoints")],
        &[("Endpoints", "metadata.labels"), ("Endpoints", "subsets")],
        &[("NetworkPolicy", "spec.ingress[].from[].ipBlock.except"), ("NetworkPolicy", "spec.ingress[].ports")],
        &[("NetworkPolicy", "spec.egress[].to"), ("NetworkPolicy", "spec.egress[].ports")],
        &[("Ingress", "spec.tls"), ("Ingress", "spec.rules")],
        &[("Ingress", "spec.rules[].http.paths")],
    ];
    let (base, mut meter) = (Cluster::new(), Meter::default());
    for fields in cases {
        meter.start_case(format!("{fields:?}"));
        let mut cluster = base.clone();
        for object in repeated(fields, generator::MAX_COUNT) {
            cluster.put(object);
        }
        cluster.consume(&mut meter);
    }
    meter.assert_within_bounds();
}

#[test]
fn patch_that_copies_its_own_result_is_refused() {
    let (mut cluster, mut meter) = (Cluster::new(), Meter::default());
    let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "web", "namespace": "lab"}});
    cluster.create_all(&[map], &mut meter).unwrap();
    let mut operations = vec![json!({"op": "add", "path": "/data", "value": ["x".repeat(100)]})];
    operations.extend(vec![json!({"op": "copy", "from": "/data", "path": "/data/-"}); 21]);
    let body = document(&Value::from(operations));
    let size = body.0.len();
    let reference =
        Reference { kind: "configmaps".to_owned(), namespace: Some("lab".to_owned()), name: "web".to_owned() };
    let patch = WriteOperation::Patch(reference, Patch::new(PatchType::Json, body));
    let error = cluster.write(patch, size, &mut meter).unwrap_err();
    meter.assert_within_bounds();
    assert!(error.contains("copies more than"), "{error}");
}
