//! Tests of sequences of `up`, `down` and edits: every mount stays with its data.
//!
//! These show the pins, which remain for a user who may not create volumes in place. `project_claim` has a
//! user who may.

mod project_claim;

use std::collections::BTreeMap;

use quorate_proto::rpc::image_config::ImageConfig;
use quorate_storage::in_place::{HOST_FILES, HOST_PATH, InPlace, SEPARATE};

use super::*;
use crate::{
    ClaimOrigin, ClaimRole, Cluster, DeployedService, ExistingClaim, MountRecord, ROLE_ANNOTATION, ResolvedImage, Site,
};

/// A cluster of three nodes, in which a pod without a pin lands on `n3`.
struct World {
    cluster: Cluster,
    /// The files of the machine that runs `up`.
    files: Vec<(&'static str, String)>,
    image_volumes: Option<Vec<String>>,
    forbids_host_paths: bool,
    /// The value of `x-quorate.paths`.
    choices: &'static str,
}

impl World {
    fn new(files: &[&'static str]) -> Self {
        let files = files.iter().map(|path| (*path, "text".to_owned())).collect();
        Self {
            cluster: Cluster { node_count: 3, ..Cluster::default() },
            files,
            image_volumes: None,
            forbids_host_paths: true,
            choices: "",
        }
    }

    /// Adds a claim as release 0.2 created it.
    fn add_old_claim(&mut self, name: &str, node: &str) {
        let claim = ExistingClaim { is_own: true, is_bound: true, node: Some(node.to_owned()), ..Default::default() };
        self.cluster.claims.insert(name.to_owned(), claim);
    }

    /// Converts and deploys services on `machine`, which is a node unless it is `laptop`.
    fn up(&mut self, machine: &str, services: &str) -> Result<Project, String> {
        let mut site = Site { cluster: Some(self.cluster.clone()), ..Site::default() };
        site.forbids_host_paths = self.forbids_host_paths;
        site.supports_separate_volumes = true;
        site.local_node = (machine != "laptop").then(|| machine.to_owned());
        if let Some(volumes) = self.image_volumes.clone() {
            let config = ImageConfig { volumes, ..ImageConfig::default() };
            site.images.insert("i".to_owned(), ResolvedImage { reference: "i".to_owned(), config });
        }
        let text =
            format!("services: {{{}}}\nvolumes: {{x: , db-data: , bind-data: }}", services.replace('<', "{image: i, "));
        let text = format!("{}\nx-quorate: {{paths: {{{}}}}}", text.replace('>', "}"), self.choices);
        let mut files: Vec<_> = self.files.iter().map(|(path, text)| (*path, text.as_str())).collect();
        files.push(("compose.yaml", text.as_str()));
        let project = convert_files(&Options { site, ..options() }, &files)?;

        self.cluster.record = Some(project.storage.record.clone());
        self.cluster.services.clear();
        for service in &project.services {
            let volumes = pod(&project, &service.name)["volumes"].as_array().into_iter().flatten();
            let claims = volumes.filter_map(|volume| volume["persistentVolumeClaim"]["claimName"].as_str());
            let mut deployed = DeployedService { claims: claims.map(str::to_owned).collect(), ..Default::default() };
            let bound = deployed.claims.iter().find_map(|name| self.cluster.claims.get(name)?.node.clone());
            let node = service.storage.node.clone().or(bound).unwrap_or_else(|| "n3".to_owned());
            for name in &deployed.claims {
                self.add_old_claim(name, &node);
                let annotations = &object(&project, "PersistentVolumeClaim", name)["metadata"]["annotations"];
                let claim = self.cluster.claims.get_mut(name).unwrap();
                claim.role = annotations[ROLE_ANNOTATION].as_str().map(ClaimRole::parse);
                claim.is_separate = annotations[SEPARATE] == "true";
                let files = annotations[HOST_FILES].as_str();
                claim.in_place = annotations[HOST_PATH].as_str().map(|path| InPlace::parse(path, files).unwrap());
            }
            deployed.host_paths.clone_from(&service.storage.host_paths);
            deployed.node = Some(node);
            self.cluster.services.insert(service.name.clone(), deployed);
        }
        Ok(project)
    }

    /// Deploys, and returns the storage of each service.
    fn storage(&mut self, machine: &str, services: &str) -> String {
        describe(&self.up(machine, services).unwrap())
    }

    fn down_with_volumes(&mut self) {
        self.cluster.services.clear();
        self.cluster.record = self.cluster.record.take().and_then(MountRecord::release);
        self.cluster.claims.retain(|_, claim| claim.role == Some(ClaimRole::Directory));
    }
}

/// Lists the sources of each pod's volumes, the sub-paths of claims, and the node that the pod requires.
fn describe(project: &Project) -> String {
    let mut services = BTreeMap::new();
    for service in &project.services {
        let spec = pod(project, &service.name);
        let mut words = Vec::new();
        for volume in spec["volumes"].as_array().into_iter().flatten() {
            let claim = volume["persistentVolumeClaim"]["claimName"].as_str();
            words.push(claim.or(volume["hostPath"]["path"].as_str()).unwrap_or("copy").to_owned());
            let mounts = spec["containers"][0]["volumeMounts"].as_array().into_iter().flatten();
            let own = mounts.filter(|mount| claim.is_some() && mount["name"] == volume["name"]);
            words.extend(own.filter_map(|mount| mount["subPath"].as_str()).map(|path| format!("[{path}]")));
        }
        let required = &spec["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"];
        let expressions = required["nodeSelectorTerms"][0]["matchExpressions"].as_array().into_iter().flatten();
        words.extend(expressions.filter_map(|it| it["values"][0].as_str()).map(|node| format!("@{node}")));
        services.insert(&service.name, words.join(" "));
    }
    services.into_values().collect::<Vec<_>>().join("; ")
}

fn has_warning(project: &Project, text: &str) -> bool {
    warnings(project).iter().any(|warning| warning.contains(text))
}

const DATA: &str = "db: <volumes: ['./data:/data']>";

#[test]
fn first_up_decides_by_machine_and_an_unchanged_project_keeps_its_pods() {
    for (services, on_node, on_laptop) in [
        (DATA, "/shop/data compose-home @n1", "bind-data compose-home"),
        ("a: <volumes: ['./conf:/c']>", "/shop/conf compose-home @n1", "bind-conf compose-home"),
        ("a: <volumes: ['./conf:/c:ro', './conf/a:/a:ro']>", "copy copy", "copy copy"),
        ("a: <volumes: ['./large:/l:ro']>", "/shop/large compose-home @n1", "bind-large compose-home"),
        (
            "a: <volumes: ['./conf:/c:ro']>, b: <volumes: ['./conf/new:/n']>",
            "/shop/conf compose-home @n1; /shop/conf/new compose-home @n1",
            "bind-conf compose-home; bind-conf [new] compose-home",
        ),
        (
            "a: <volumes: ['./conf:/c:ro']>, b: <volumes: ['./conf:/c'], profiles: [p]>",
            "/shop/conf compose-home @n1",
            "bind-conf compose-home",
        ),
        (
            "a: <volumes: ['./data:/d', 'x:/x']>, b: <volumes: ['x:/x']>",
            "/shop/data x compose-home @n1; x compose-home",
            "bind-data x compose-home; x compose-home",
        ),
        (
            "a: <ports: ['127.0.0.1:1:1']>, b: <network_mode: host>, c: <ports: [1]>",
            "@n1; @n1; ",
            "compose-node; compose-node; ",
        ),
        ("a: <ports: ['127.0.0.1:1:1'], volumes: ['x:/x']>", "x compose-home", "x compose-home"),
        (
            "a: <volumes: ['/etc/localtime:/t:ro']>, b: <volumes: ['/proc:/p:ro']>",
            "/etc/localtime; /proc @n1",
            "/etc/localtime; /proc",
        ),
    ] {
        for (machine, expected) in [("n1", on_node), ("laptop", on_laptop)] {
            let mut world = World::new(&["conf/a"]);
            world.files.push(("large/file", "a".repeat(2 << 20)));
            assert_eq!(world.storage(machine, services), expected, "{services} on {machine}");
            assert_eq!(world.storage(machine, services), expected, "{services} again on {machine}");
        }
    }
}

#[test]
fn devices_pin_unless_every_node_has_them() {
    let project =
        World::new(&[]).up("n1", "a: <devices: ['/dev/ttyUSB0:/dev/a']>, b: <devices: [/dev/net/tun]>").unwrap();
    let nodes: Vec<_> = project.services.iter().map(|service| service.storage.node.as_deref()).collect();
    assert_eq!(nodes, [Some("n1"), None]);
    let project = World::new(&[]).up("laptop", "a: <devices: [/dev/ttyUSB0]>").unwrap();
    assert!(has_warning(&project, "nothing tells which node has the device /dev/ttyUSB0"));
}

#[test]
fn directory_stays_on_its_node_through_edits_and_other_machines() {
    let mut world = World::new(&[]);
    world.storage("n1", DATA);
    let project = world.up("n2", DATA).unwrap();
    assert_eq!(describe(&project), "/shop/data compose-home @n1");
    assert!(has_warning(&project, "`./data` remains /shop/data on node n1, so the files here are not used"));
    assert_eq!(world.storage("laptop", "db: <>"), "");
    world.files.push(("data/file", "text".to_owned()));
    assert_eq!(world.storage("laptop", "renamed: <volumes: ['./data:/data:ro']>"), "/shop/data compose-home @n1");
    assert_eq!(world.storage("laptop", "a: <volumes: ['./data/sub:/s']>"), "/shop/data/sub compose-home @n1");

    let error = world.up("n2", "db: <volumes: ['./data:/data', './more:/more']>").unwrap_err();
    assert!(
        error.ends_with("/shop/data is on node n1 and /shop/more is on node n2, but db must run on one node"),
        "{error}"
    );
    let moved = "db: <volumes: ['./data:/data'], deploy: {placement: {constraints: [node.hostname == n2]}}>";
    let error = world.up("n2", moved).unwrap_err();
    assert!(error.ends_with("/shop/data is on node n1, which the constraints of db exclude"), "{error}");

    // After `down -v`, only a node that has files takes the path over.
    world.down_with_volumes();
    assert_eq!(world.storage("laptop", DATA), "/shop/data compose-home @n1");
    world.down_with_volumes();
    let project = world.up("n2", DATA).unwrap();
    assert!(has_warning(&project, "`./data` changes from /shop/data on node n1 to /shop/data on node n2"));
}

#[test]
fn claim_stays_when_files_appear_and_when_up_runs_on_a_node() {
    let mut world = World::new(&[]);
    let project = world.up("laptop", DATA).unwrap();
    assert_eq!(project.services[0].claims[0].origin, ClaimOrigin::Bind { directory: "/shop/data".into() });
    world.files.push(("data/readme", "text".to_owned()));
    assert_eq!(world.storage("laptop", "db: <volumes: ['./data:/data:ro']>"), "bind-data compose-home");
    world.down_with_volumes();
    let project = world.up("n1", DATA).unwrap();
    assert_eq!(describe(&project), "bind-data compose-home");
    assert!(has_warning(&project, "`./data` remains the volume `bind-data`, so the files here are not used"));

    let error = world.up("laptop", "db: <volumes: ['bind-data:/data']>").unwrap_err();
    assert!(error.ends_with("`bind-data` becomes the volume `bind-data`, which holds other data"), "{error}");
    let error = world.up("laptop", "db: <volumes: ['.:/app']>").unwrap_err();
    assert!(error.ends_with("`.` does not contain the data of `./data`, which is the volume `bind-data`"), "{error}");
    world.cluster.claims.clear();
    assert_eq!(world.storage("n1", DATA), "/shop/data compose-home @n1");
}

#[test]
fn copy_changes_its_kind_only_with_a_warning() {
    let mut world = World::new(&["conf/a"]);
    world.storage("n1", "a: <volumes: ['./conf:/c:ro']>");
    let files = std::mem::take(&mut world.files);
    let error = world.up("n2", "a: <volumes: ['./conf:/c:ro']>").unwrap_err();
    assert!(error.ends_with("`./conf` is deployed as a copy, but this machine does not have it"), "{error}");
    world.files = files;
    let project = world.up("n1", "a: <volumes: ['./conf:/c']>").unwrap();
    assert!(has_warning(&project, "`./conf` changes from a read-only copy to /shop/conf on node n1"));
}

#[test]
fn absolute_path_never_starts_on_an_arbitrary_node() {
    let media = "a: <volumes: ['/run/media:/m']>";
    let mut world = World::new(&["/run/media/file"]);
    let error = world.up("laptop", media).unwrap_err();
    assert!(error.ends_with("/run/media is a path of a node, and nothing tells which one"), "{error}");
    assert_eq!(world.storage("n2", media), "/run/media compose-home @n2");
    assert_eq!(world.storage("laptop", "renamed: <volumes: ['/run/media/sub:/m']>"), "/run/media/sub compose-home @n2");
    assert!(has_warning(&world.up("n1", media).unwrap(), "/run/media remains on node n2"));
    world.down_with_volumes();
    assert_eq!(world.storage("n1", media), "/run/media compose-home @n1");

    // As in a stack file, each service has its own directory of this name.
    let on = |name: &str, node: &str| {
        format!(
            "{name}: <volumes: ['/run/media:/m'], deploy: {{placement: {{constraints: [node.hostname == {node}]}}}}>"
        )
    };
    let mut world = World::new(&["/run/media/file"]);
    assert!(world.up("n1", &on("a", "n2")).unwrap_err().ends_with("which the constraints of a exclude"));
    assert_eq!(
        world.storage("n1", &format!("{}, {}", on("a", "n1"), on("b", "n2"))),
        "/run/media compose-home @n1; /run/media @n2"
    );
    assert!(world.up("laptop", &on("b", "n3")).unwrap_err().ends_with("which the constraints of b exclude"));
}

#[test]
fn project_of_release_0_2_keeps_its_claims_copies_and_node() {
    let services = "db: <volumes: ['./conf:/c', './data:/d', /e, '/srv:/s'], ports: ['127.0.0.1:1:1']>";
    let claims = ["bind-data", "db-e", "compose-node"];
    let mut world = World::new(&["conf/a", "data/readme", "/srv/file"]);
    for name in claims {
        world.add_old_claim(name, "n2");
    }
    let deployed = DeployedService {
        node: Some("n2".to_owned()),
        claims: claims.map(str::to_owned).into(),
        host_paths: ["/srv".to_owned()].into(),
        copies: [("db".to_owned(), ["/c".to_owned()].into())].into(),
    };
    world.cluster.services.insert("db".to_owned(), deployed);
    for machine in ["n1", "laptop", "n2"] {
        let project = world.up(machine, services).unwrap();
        assert_eq!(describe(&project), "copy bind-data db-e /srv compose-home compose-node");
        assert!(has_warning(&project, "this bind mount is copied to the cluster, where it is read-only"));
    }
    let writable = services.replace(":/c'", ":/c:rw'");
    assert_eq!(world.storage("laptop", &writable), "bind-conf bind-data db-e /srv compose-home compose-node");

    // After its `down`, only the claims remain.
    let mut world = World::new(&["data/readme"]);
    world.add_old_claim("bind-data", "n2");
    world.add_old_claim("compose-node", "n2");
    assert_eq!(
        world.storage("n1", "db: <volumes: ['./data:/d', '/srv:/s']>"),
        "bind-data /srv compose-home compose-node"
    );
}

#[test]
fn writable_file_is_mounted_on_a_node_and_refused_on_another_machine() {
    let services = "a: <volumes: ['./conf/a:/a']>";
    assert_eq!(World::new(&["conf/a"]).storage("n1", services), "/shop/conf/a compose-home @n1");
    assert!(World::new(&["conf/a"]).up("laptop", services).unwrap_err().contains("cannot write to it"));
}

#[test]
fn image_volume_keeps_its_claim() {
    let mut world = World::new(&[]);
    world.image_volumes = Some(vec!["/data/".to_owned(), "/sys/fs/cgroup".to_owned()]);
    assert!(world.up("n1", "db: <scale: 2>").unwrap_err().contains("which several replicas lose"));
    assert_eq!(world.storage("n1", "db: <volumes: ['x:/data']>"), "x compose-home");
    // The preferred name belongs to a named volume.
    assert_eq!(
        world.storage("n1", "db: <>, web: <volumes_from: [db]>"),
        "db-data-2 compose-home; db-data-2 compose-home"
    );
    assert_eq!(world.storage("n1", "db: <volumes: [/data]>"), "db-data-2 compose-home");
    let project = world.up("n1", "db: <scale: 2, volumes: [/data]>").unwrap();
    assert_eq!(pod(&project, "db")["volumes"].as_array().unwrap().len(), 1);
    assert!(pod(&project, "db")["volumes"][0]["emptyDir"].is_object());
    assert!(has_warning(&project, "/data of several replicas starts anew in each pod"));
    world.image_volumes = None;
    assert_eq!(world.storage("laptop", "db: <>"), "db-data-2 compose-home");
}

#[test]
fn new_copy_of_a_deleted_project_uses_its_own_directories() {
    let services = "db: <volumes: ['./data:/d']>";
    let mut world = World::new(&["old/data/file"]);
    assert_eq!(world.storage("n1", services), "/shop/data compose-home @n1");
    world.down_with_volumes();
    // The deleted project was in another directory, which still has its files.
    let record = serde_json::to_string(&world.cluster.record).unwrap().replace("/shop/data", "/shop/old/data");
    world.cluster.record = serde_json::from_str(&record).unwrap();
    assert_eq!(world.storage("n1", services), "/shop/data compose-home @n1");
}

#[test]
fn docker_socket_gets_one_warning() {
    let socket = "<volumes: ['/var/run/docker.sock:/var/run/docker.sock:ro']>";
    let project = World::new(&[]).up("n1", &format!("a: {socket},\n  b: {socket}")).unwrap();
    assert_eq!(project.warnings.len(), 1);
    assert!(has_warning(&project, "the Docker socket shows only the containers of one node"));
}

#[test]
fn host_gateway_keeps_its_node_until_that_leaves_or_the_project_is_deleted() {
    let services = "a: <extra_hosts: ['host:host-gateway']>";
    let gateway = |world: &mut World, machine: &str| {
        let project = world.up(machine, services).unwrap();
        object(&project, "Service", "a-host")["spec"]["externalName"].clone()
    };
    let mut world = World::new(&[]);
    for machine in ["n1", "laptop", "n2"] {
        assert_eq!(gateway(&mut world, machine), "n1", "{machine}");
    }
    assert!(has_warning(&world.up("n2", services).unwrap(), "host `host` remains node n1"));
    world.down_with_volumes();
    assert_eq!(gateway(&mut world, "n2"), "n2");
    world.cluster.nodes.insert("n3".to_owned(), BTreeMap::new());
    assert_eq!(gateway(&mut world, "n3"), "n3");
}

#[test]
fn missing_path_is_left_for_the_node_to_create() {
    for (mount, path) in [
        ("./new:/a", "/shop/new"),
        ("./new.conf:/etc/app.conf:ro", "/shop/new.conf"),
        ("/srv/new:/a", "/srv/new"),
        ("/lib/modules:/lib/modules:ro", "/lib/modules"),
    ] {
        let project = World::new(&[]).up("n1", &format!("a: <volumes: ['{mount}']>")).unwrap();
        // Without a type, the node creates a missing path as a directory, as Docker does.
        assert_eq!(pod(&project, "a")["volumes"][0]["hostPath"], serde_json::json!({"path": path}), "{mount}");
    }
}

#[test]
fn path_that_must_exist_is_checked_on_the_machine_that_supplies_it() {
    let strict = |source: &str| {
        format!("a: <volumes: [{{type: bind, source: {source}, target: /a, bind: {{create_host_path: false}}}}]>")
    };
    for (machine, source) in [("n1", "./data"), ("n1", "/srv"), ("n1", "/lib/modules"), ("laptop", "./data")] {
        let error = World::new(&[]).up(machine, &strict(source)).unwrap_err();
        assert!(error.ends_with("does not exist, and `create_host_path` is false"), "{error}");
    }
    for (source, expected) in [("./data", "/shop/data compose-home @n1"), ("/srv", "/srv compose-home @n1")] {
        let mut world = World::new(&["data/file", "/srv/file"]);
        assert_eq!(world.storage("n1", &strict(source)), expected);
        world.files.clear();
        assert_eq!(world.storage("n2", &strict(source)), expected);
        assert!(world.up("n1", &strict(source)).is_err());
    }
}

#[test]
fn objects_of_a_conversion_without_a_cluster_must_not_hide_data() {
    let hidden = |world: &World, services: &str, files: &[&str]| {
        let services = services.replace('<', "{image: i, ").replace('>', "}");
        let text = format!("services: {{{services}}}\nvolumes: {{x: }}");
        let mut files: Vec<(&str, &str)> = files.iter().map(|path| (*path, "text")).collect();
        files.push(("compose.yaml", text.as_str()));
        crate::hidden_data(&world.cluster, &convert_files(&options(), &files).unwrap())
    };
    let pinned = "db: <volumes: ['/srv:/data'], deploy: {placement: {constraints: ['node.hostname == n1']}}>";
    for (machine, services, expected) in [
        ("n1", DATA, Some("`./data`, which is /shop/data on node n1")),
        ("n1", "db: <volumes: ['/srv:/data']>", Some("/srv on node n1")),
        ("n1", pinned, None),
        ("n1", "db: <volumes: ['x:/data', '/cache']>", None),
        ("laptop", DATA, None),
    ] {
        let mut world = World::new(&[]);
        world.up(machine, services).unwrap();
        assert_eq!(hidden(&world, services, &[]).as_deref(), expected, "{machine} {services}");
    }

    // A local file turns the directory into a copy, with or without a record.
    let mut world = World::new(&[]);
    world.up("laptop", DATA).unwrap();
    let expected = Some("`./data`, which is the volume `bind-data`");
    assert_eq!(hidden(&world, DATA, &["data/readme"]).as_deref(), expected);
    world.cluster.record = None;
    assert_eq!(hidden(&world, DATA, &["data/readme"]).as_deref(), expected);

    let mut world = World::new(&[]);
    world.image_volumes = Some(vec!["/state".to_owned()]);
    world.up("laptop", "db: <init: true>").unwrap();
    let expected = Some("/state of service db, which is the volume `db-state`");
    assert_eq!(hidden(&world, "db: <init: true>", &[]).as_deref(), expected);
}
