//! libFuzzer entry point: runs the fuzz target that `TARGET` names. `tools/fuzz` starts it.

#![no_main]

use std::{env, fs, path::Path, sync::LazyLock};

use libfuzzer_sys::fuzz_target;
use quorate_agent::{device_checkpoint_seeds, restore_device_checkpoint};
use quorate_apiserver::fuzz as api;
use quorate_commands::fuzz as cli;
use quorate_compose::fuzz as compose;
use quorate_drbd::fuzz as drbd;
use quorate_manifest::fuzz as files;
use quorate_mesh::fuzz as mesh;
use quorate_network::{advertisement_seeds, decode_advertisement, fuzz as network};
use quorate_node::fuzz as node;
use quorate_objects::{dns_names, fuzz as readers, object::Object};
use quorate_plugins::grpc::fuzz as grpc;
use quorate_raft::testing::fuzz::{TARGETS, Target};
use quorate_routing::{
    ingress,
    network_settings::{NetworkSettings, parse_hosts_file},
};
use quorate_storage::fuzz as storage;
use quorate_volume::fuzz as volume;
use serde_json::{Map, json};

/// The targets outside the store.
static NON_STORE_TARGETS: [Target; 32] = [
    Target { name: "manifests", run: files::read_manifest, seeds: files::manifest_seeds },
    Target { name: "envfiles", run: files::read_env_file, seeds: files::env_file_seeds },
    Target { name: "versions", run: readers::read_version, seeds: readers::version_seeds },
    Target { name: "podoptions", run: readers::read_container_options, seeds: readers::container_options_seeds },
    Target { name: "schedules", run: storage::read_backup_annotation, seeds: storage::backup_annotation_seeds },
    Target { name: "portals", run: readers::read_portal, seeds: readers::portal_seeds },
    Target { name: "compose", run: compose::convert_project, seeds: compose::seeds },
    Target { name: "cel", run: api::run_expression, seeds: api::expression_seeds },
    Target { name: "schemas", run: api::check_schema, seeds: api::schema_seeds },
    Target { name: "idtokens", run: api::verify_id_token, seeds: api::id_token_seeds },
    Target { name: "receivers", run: api::parse_receiver, seeds: api::receiver_seeds },
    Target { name: "network", run: parse_network_settings, seeds: network_seeds },
    Target { name: "agekeys", run: node::parse_age_keys, seeds: node::age_key_seeds },
    Target { name: "localcopy", run: node::decode_local_copy, seeds: node::local_copy_seeds },
    Target { name: "datagrams", run: mesh::receive_datagrams, seeds: mesh::datagram_seeds },
    Target { name: "packets", run: network::salvage_packet, seeds: network::packet_seeds },
    Target { name: "offers", run: decode_advertisement, seeds: advertisement_seeds },
    Target { name: "netlink", run: network::read_notifications, seeds: network::notification_seeds },
    Target { name: "grpc", run: grpc::read_call, seeds: grpc::call_seeds },
    Target { name: "devices", run: restore_device_checkpoint, seeds: device_checkpoint_seeds },
    Target { name: "drbd", run: drbd::read_status, seeds: drbd::status_seeds },
    Target { name: "packages", run: node::read_package, seeds: node::package_seeds },
    Target { name: "secrets", run: node::open_secret, seeds: node::secret_seeds },
    Target { name: "restic", run: node::read_restic_output, seeds: node::restic_output_seeds },
    Target { name: "locations", run: node::parse_backup_location, seeds: node::backup_location_seeds },
    Target { name: "filelists", run: volume::compare_manifests, seeds: volume::manifest_seeds },
    Target { name: "standby", run: quorate_standby::fuzz::target, seeds: quorate_standby::fuzz::seeds },
    Target { name: "archives", run: cli::rewrite_archive, seeds: cli::archive_seeds },
    Target { name: "layers", run: quorate_tar::fuzz::target, seeds: quorate_tar::fuzz::seeds },
    Target { name: "images", run: quorate_image::archive::fuzz::target, seeds: quorate_image::archive::fuzz::seeds },
    Target { name: "monitor", run: quorate_monitor::fuzz::target, seeds: quorate_monitor::fuzz::seeds },
    Target { name: "confinement", run: quorate_oci::fuzz::target, seeds: quorate_oci::fuzz::seeds },
    Target { name: "registries", run: quorate_pull::fuzz::target, seeds: quorate_pull::fuzz::seeds },
];

/// Parses `KEY=VALUE` entries, separated by `;`, as network settings and as annotations. Also
/// parses the whole input as a hosts file and as an htpasswd file.
fn parse_network_settings(bytes: &[u8]) {
    assert!(ingress::htpasswd::Entries::parse_file(bytes).users.keys().all(|user| !user.contains(&b':')));
    let text = String::from_utf8_lossy(bytes);
    let entries = text.split(';').filter_map(|entry| entry.split_once('='));
    let entries: Map<_, _> = entries.map(|(key, value)| (key.to_owned(), value.into())).collect();
    let metadata = json!({"name": "fuzz", "namespace": "default", "annotations": entries});
    let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": entries});
    let object = Object::from_value(object).expect("the object must be well formed");
    let (settings, _) = NetworkSettings::parse(&object);
    assert!(settings.address_pool.iter().all(|range| !range.is_empty()), "{settings:?}");
    for (name, _) in settings.dns_hosts.iter().chain(&parse_hosts_file(&text)) {
        assert!(name.len() <= 253 && name.split('.').all(|label| (1..=63).contains(&label.len())), "{name}");
    }
    assert!(dns_names::DnsNames::of(&object).names.iter().all(|name| dns_names::is_valid_name(name)));
    if let Err((key, _)) = ingress::Options::parse(&object) {
        assert!(entries.contains_key(&key), "the error must name an annotation, not {key}");
    }
}

fn network_seeds() -> Vec<Vec<u8>> {
    let settings = "address-pool=10.0.0.5, 10.0.0.7-10.0.0.9 10.0.2.0/24;cluster-address=10.0.0.4;\
        dns-hosts=10.0.0.5 nas nas.example.\nfd00::5 nas # IPv6;dns-stub-domains=corp.example 10.0.0.53;\
        dns-over-quic-clients=10.0.0.0/8;ingress-http-port=8080;ingress-ports-service=a/b;\
        acme-directory=https://ca.example";
    let annotations = "proxy-body-size=8m proxy-read-timeout=60s ssl-redirect=false backend-protocol=GRPC \
        auth-type=basic auth-secret=default/users allowlist-source-range=10.0.0.0/8,fd00::1 rewrite-target=/$1";
    let annotations = annotations.split(' ').map(|entry| format!(";nginx.ingress.kubernetes.io/{entry}"));
    let others = "quorate.dev/tls=acme;traefik.ingress.kubernetes.io/router.entrypoints=web;haproxy.org/allow-list=";
    let annotations = others.to_owned() + &annotations.collect::<String>();
    let names = "quorate.dev/dns-names=my_db,Wazuh.Indexer;quorate.dev/dns-networks=back,*/proxy";
    vec![settings.into(), annotations.into(), names.into(), "127.0.0.1 localhost\n10.0.0.5\tnas # storage\n".into()]
}

static SELECTED_TARGET: LazyLock<&Target> = LazyLock::new(|| {
    let name = env::var("TARGET").unwrap_or_default();
    let target = TARGETS.iter().chain(&NON_STORE_TARGETS).find(|target| target.name == name);
    target.expect("TARGET must name a target in raft/src/testing/fuzz.rs or fuzz/main.rs")
});

/// Writes the target's seeds to the corpus directory.
fn write_seed_corpus() {
    let corpus = env::var_os("CORPUS").expect("CORPUS must name a directory");
    for (number, seed) in (SELECTED_TARGET.seeds)().into_iter().enumerate() {
        fs::write(Path::new(&corpus).join(format!("seed-{number}")), seed).expect("CORPUS must be writable");
    }
}

fuzz_target!(init: write_seed_corpus(), |bytes: &[u8]| (SELECTED_TARGET.run)(bytes));
