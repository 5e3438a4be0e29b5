//! Tests of the project claim and of volumes in place.

use std::collections::BTreeSet;

use super::*;
use crate::PROJECT_CLAIM;

fn world(files: &[&'static str]) -> World {
    World { forbids_host_paths: false, ..World::new(files) }
}

impl World {
    fn move_all(&mut self, node: &str) {
        for claim in self.cluster.claims.values_mut() {
            claim.node = Some(node.to_owned());
        }
        for service in self.cluster.services.values_mut() {
            service.node = Some(node.to_owned());
        }
        self.cluster.follow_moves();
    }

    fn separate_paths(&self) -> String {
        let separate = self.cluster.claims.values().filter(|claim| claim.is_separate);
        let paths = separate.flat_map(|claim| claim.in_place.as_ref().unwrap().paths());
        paths.map(|path| path.display().to_string()).collect::<Vec<_>>().join(" ")
    }

    fn files_of_project_claim(&self) -> String {
        let place = self.cluster.claims[PROJECT_CLAIM].in_place.as_ref();
        place.and_then(|place| place.files.as_ref()).map(|files| files.join(" ")).unwrap_or_default()
    }
}

#[test]
fn claims_take_the_place_of_a_pin_unless_something_cannot_move() {
    for (services, on_node, on_laptop) in [
        (DATA, "/shop/data bind-data compose-home", "bind-data compose-home"),
        ("a: <volumes: ['./conf:/c:ro']>", "/shop/conf bind-conf compose-home", "copy"),
        ("a: <volumes: ['./conf/a:/a:ro']>", "copy", "copy"),
        ("a: <volumes: ['./conf/a:/a:ro', 'x:/x']>", "/shop/conf/a x compose-home", "copy x compose-home"),
        ("a: <volumes: ['./conf/a:/a']>", "/shop/conf/a compose-home", ""),
        ("a: <volumes: ['./conf/new:/n', './conf:/c']>", "/shop/conf /shop/conf/new bind-conf compose-home", ""),
        ("a: <volumes: ['./a_b:/1', './a-b:/2']>", "/shop/a_b /shop/a-b bind-a-b bind-a-b-2 compose-home", ""),
        ("a: <volumes: ['/srv/m:/m', 'x:/x']>", "/srv/m x bind--srv-m compose-home", ""),
        ("a: <volumes: ['/srv/m:/m:ro', 'x:/x']>", "/srv/m x compose-home @n1", ""),
        ("a: <volumes: ['../m:/m']>", "/m bind--m compose-home", ""),
        ("a: <volumes: ['x:/x'], devices: [/dev/sda]>", "x compose-home @n1", ""),
        (
            "a: <ports: ['127.0.0.1:1:1']>, b: <volumes: ['x:/x']>",
            "compose-home; x compose-home",
            "compose-home; x compose-home",
        ),
        ("a: <ports: ['127.0.0.1:1:1']>, b: <ports: [1]>", "@n1; ", "compose-node; "),
    ] {
        for (machine, expected) in [("n1", on_node), ("laptop", on_laptop)] {
            if expected.is_empty() {
                continue;
            }
            let mut world = world(&["conf/a"]);
            let sorted = |text: String| text.split("; ").map(|it| it.split(' ').map(str::to_owned).collect()).collect();
            for _ in 0..2 {
                let found: Vec<BTreeSet<String>> = sorted(world.storage(machine, services));
                assert_eq!(found, sorted(expected.to_owned()), "{services} on {machine}");
            }
        }
    }
}

#[test]
fn new_volume_joins_the_others_unless_its_service_selects_a_node() {
    let mut world = world(&[]);
    world.add_old_claim("x", "n2");
    let own = "c: <volumes: [/v], deploy: {placement: {constraints: [node.hostname == n3]}}>";
    let project = world.up("n1", &format!("a: <volumes: ['x:/x']>, b: <volumes: ['db-data:/d']>, {own}")).unwrap();
    assert_eq!(describe(&project), "x compose-home; db-data compose-home; c-v @n3");
    assert_eq!(project.storage.placements, BTreeMap::from([(PROJECT_CLAIM.to_owned(), "n2".to_owned())]));
    assert_eq!(world.files_of_project_claim(), "", "the files are on another node");
}

#[test]
fn project_that_is_spread_keeps_each_service_with_its_data() {
    let mut world = world(&[]);
    world.add_old_claim("x", "n2");
    world.add_old_claim("db-data", "n3");
    assert_eq!(world.storage("n1", "a: <volumes: ['x:/x']>, b: <volumes: ['db-data:/d']>"), "x compose-home; db-data");
}

#[test]
fn moved_project_stays_moved_whichever_machine_runs_up() {
    let services = "db: <volumes: ['./pg:/d'], env_file: db.env>, web: <ports: ['127.0.0.1:1:1']>";
    let mut world = world(&["pg/rows", "unrelated"]);
    world.files.extend([("db.env", "A=1".to_owned()), (".env", "B=1".to_owned())]);
    let before = world.storage("n1", services);
    assert_eq!(before, "/shop/pg bind-pg compose-home; compose-home");
    world.move_all("n2");
    for machine in ["n1", "laptop", "n2"] {
        let project = world.up(machine, services).unwrap();
        assert_eq!(describe(&project), before, "{machine}");
        assert_eq!(project.services[0].storage.node.as_deref(), Some("n2"), "{machine}");
        assert_eq!(has_warning(&project, "the files here are not used"), machine != "n2", "{machine}");
        assert_eq!(world.files_of_project_claim(), ".env compose.yaml db.env", "{machine}");
    }
}

#[test]
fn project_of_release_0_3_keeps_its_paths_and_its_copies() {
    let services = "db: <volumes: ['./pg:/d', './conf/a:/a:ro']>, web: <volumes: ['./html:/h:ro']>";
    let mut world = World::new(&["pg/rows", "conf/a", "html/index"]);
    assert_eq!(world.storage("n1", services), "copy /shop/pg compose-home @n1; copy");
    // Release 0.3 had neither volumes in place nor a project claim.
    world.cluster.claims.remove(PROJECT_CLAIM);
    world.cluster.services.get_mut("db").unwrap().claims.remove(PROJECT_CLAIM);
    world.forbids_host_paths = false;
    let project = world.up("n1", services).unwrap();
    assert_eq!(describe(&project), "/shop/conf/a /shop/pg bind-pg compose-home; copy");
    assert!(has_warning(&project, "`./html` stays a copy"));
    assert_eq!(world.files_of_project_claim(), "compose.yaml conf/a html");

    world.choices = "./html: volume";
    assert!(world.storage("n1", services).ends_with("; /shop/html bind-html compose-home"));
    world.choices = "./html: copy";
    assert!(world.storage("n1", services).ends_with("; copy"));
}

#[test]
fn file_includes_and_excludes_paths() {
    let services = "a: <volumes: ['./cache:/c', '/srv/photos:/p']>";
    let mut world = world(&[]);
    assert_eq!(world.storage("n1", services), "/shop/cache /srv/photos bind--srv-photos bind-cache compose-home");
    world.choices = "./cache: host, /srv/photos: volume";
    let project = world.up("n1", services).unwrap();
    assert_eq!(describe(&project), "/shop/cache /srv/photos bind--srv-photos compose-home @n1");
    assert_eq!(project.storage.released, BTreeSet::from(["bind-cache".to_owned()]));
    assert_eq!(world.separate_paths(), "");
    let annotations = &workload(&project, "a")["metadata"]["annotations"];
    assert_eq!(annotations["quorate.dev/backup-exclude-paths"], r#"["/shop/cache"]"#);

    for (choices, expected) in [("./cache: copy", "cannot be the copy"), ("./cache: yes", "`volume`, `host` or `copy`")]
    {
        world.choices = choices;
        let error = world.up("n1", services).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn written_path_outside_the_project_is_a_separate_volume() {
    for (mounts, choices, expected) in [
        ("'/srv/photos:/p', '/srv/photos/new:/n', './data:/d'", "", "/srv/photos"),
        ("'/srv/app.db:/f'", "", "/srv/app.db"),
        ("'/srv/photos:/p'", "/srv: host", ""),
        ("'/srv/photos:/p'", "/srv: volume", ""),
        ("'/mnt/nas/films:/f', '/mnt/nas/missing:/m'", "", ""),
        ("'/var/log/app:/l', '/etc:/e', '/etc/localtime:/t', '/tmp/db.sock:/s'", "", ""),
    ] {
        let mut world = world(&["/srv/app.db", "/mnt/nas/films/a"]);
        world.choices = choices;
        let services = format!("a: <volumes: [{mounts}]>");
        let first = world.storage("n1", &services);
        for machine in ["n1", "n2"] {
            assert_eq!(world.separate_paths(), expected, "{mounts} {choices}");
            assert_eq!(world.storage(machine, &services), first, "{mounts} {choices} on {machine}");
        }
    }
}

#[test]
fn separate_volume_does_not_swallow_the_volumes_below_it() {
    let mut world = world(&[]);
    world.choices = "/srv/db: volume";
    for _ in 0..2 {
        let storage = world.storage("n1", "browser: <volumes: ['/srv:/s']>, db: <volumes: ['/srv/db:/d']>");
        assert_eq!(storage, "/srv bind--srv compose-home; /srv/db bind--srv-db compose-home");
        assert_eq!(world.separate_paths(), "/srv");
    }
}

#[test]
fn same_path_on_two_nodes_is_two_separate_volumes() {
    let on = |node: &str| {
        format!("<volumes: ['/srv/a:/a'], deploy: {{placement: {{constraints: [node.hostname == {node}]}}}}>")
    };
    let services = format!("a: {}, b: {}", on("n1"), on("n2"));
    let mut world = world(&[]);
    let first = world.storage("laptop", &services);
    assert_eq!(world.separate_paths(), "/srv/a /srv/a");
    assert_eq!(world.storage("laptop", &services), first);
}
