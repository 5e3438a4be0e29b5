//! The release, the data and the files to which a rollback or a restore returns after several releases.

use std::fs;

use quorate_tests::e2e::{
    cluster::{DevCluster, WAIT_TIMEOUT},
    output::CommandOutput,
    wait::{ensure, wait_for},
};

use crate::{
    compose_recovery::set_backup_target,
    compose_rollbacks::{SERVER, create_shop},
    permissions::add_user,
};

#[test]
fn release_that_keeps_a_failed_version_is_no_target() {
    let cluster = DevCluster::single_node();
    let shop = create_shop(&cluster);
    let write = |script: &str, side: u32| {
        let web = format!("web: {{{SERVER}, user: root, volumes: ['data:/data'], command: [sh, -c, '{script}']}}");
        let side = format!("side: {{{SERVER}, command: sleep 3600, environment: [VERSION={side}]}}");
        shop.write("compose.yaml", &format!("services: {{{web}, {side}}}\nvolumes: {{data: }}"));
    };
    write("exec sleep 3600", 1);
    let _ = shop.compose_ok("up");
    let _ = shop.exec_ok("web", "echo orders >/data/table");
    let migration = "echo dropped >/data/table; exit 3";
    write(migration, 1);
    assert_eq!(shop.compose("up").code, Some(1));
    let _ = shop.compose_ok("up side");
    let _ = shop.compose_ok("stop web");
    write(migration, 2);
    let _ = shop.compose_ok("up side");
    write("exit 4", 2);
    assert_eq!(shop.compose("up").code, Some(1));

    let _ = shop.compose_ok("rollback --data --yes");
    assert_eq!(shop.exec_ok("web", "cat /data/table"), "orders\n");
}

#[test]
fn version_that_an_unfinished_rollback_has_left_does_not_start_on_the_data() {
    let cluster = DevCluster::single_node();
    let shop = create_shop(&cluster);
    let write = |script: &str| {
        let keys = format!("{SERVER}, user: root, volumes: ['./data:/data']");
        let health = "healthcheck: {test: [CMD, sh, -c, 'test -e /gate/open'], interval: 1s, start_period: 10m}";
        let db = format!("db: {{{SERVER}, command: sleep 3600, volumes: ['./gate:/gate:ro'], {health}}}");
        let wait = "depends_on: {db: {condition: service_healthy}}";
        let web = format!("web: {{{keys}, {wait}, command: [sh, -c, '{script}']}}");
        shop.write("compose.yaml", &format!("services: {{{db}, {web}}}"));
    };
    let _ = shop.shell("mkdir data gate; echo orders >data/table; touch gate/open");
    write("exec sleep 3600");
    let _ = shop.compose_ok("up");
    write("echo dropped >/data/table; exit 3");
    assert_eq!(shop.compose("up").code, Some(1));
    let _ = shop.shell("rm gate/open");
    assert_eq!(shop.compose("rollback --data --yes --wait-timeout 3s").code, Some(3));

    let _ = shop.shell("touch gate/open");
    cluster.apply(
        "{apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRole, metadata: {name: reader},
          rules: [{verbs: [get], apiGroups: [''], resources: [configmaps]}]}",
    );
    let rule = "* ,apps,batch/pods,services,deployments,daemonsets,jobs,cronjobs";
    let without_history = add_user(&cluster, "starter", "reader", rule);
    let mut start = cluster.command("compose --project-name shop start web");
    CommandOutput::capture(start.env("XDG_CONFIG_HOME", without_history), b"")
        .assert_error(1, &["an operation has stopped"]);
    let _ = shop.compose_ok("stop");
    for command in ["start", "restart web"] {
        shop.compose(command).assert_error(1, &["the data has gone back", "repeat the rollback"]);
    }
    for command in ["rollback --data --yes", "start"] {
        let _ = shop.compose_ok(command);
    }
    assert_eq!(shop.exec_ok("web", "cat /data/table"), "orders\n");
}

#[test]
fn return_to_a_release_without_a_standby_keeps_the_floating_address() {
    let cluster = DevCluster::single_node();
    let shop = create_shop(&cluster);
    let _ = cluster.run_ok("address 10.99.0.199");
    for (version, has_standby) in [(1, false), (2, true)] {
        let command = format!("command: [sh, -c, 'echo {version} >/data/index.html; exec httpd -f -p 80 -h /data']");
        let web = format!("web: {{{SERVER}, user: root, {command}, ports: ['8081:80'], volumes: ['data:/data']}}");
        let rest = format!("volumes: {{data: }}\nx-quorate: {{standby: {has_standby}}}");
        shop.write("compose.yaml", &format!("services: {{{web}}}\n{rest}"));
        let _ = shop.compose_ok("up");
    }
    let _ = shop.compose_ok("rollback");
    wait_for("the earlier version at the floating address", WAIT_TIMEOUT, || {
        let page = cluster.exec_on("n1", "busybox wget -q -O - http://10.99.0.199:8081");
        ensure(page.stdout == "1\n", page.to_string())
    });
}

#[test]
fn data_of_a_rollback_includes_the_directory_that_it_has_kept() {
    let cluster = DevCluster::single_node();
    cluster.load_guestbook_images();
    let directory = cluster.directory();
    fs::create_dir(directory.join("site")).unwrap();
    let up = |page: &str, script: &str| {
        let web = format!("{SERVER}, user: root, volumes: ['./site:/site'], command: [sh, -c, '{script}']");
        fs::write(directory.join("compose.yaml"), format!("name: shop\nservices: {{web: {{{web}}}}}")).unwrap();
        fs::write(directory.join("site/page"), page).unwrap();
        cluster.run("compose up")
    };
    for page in ["first", "second"] {
        let _ = up(page, "exec sleep 3600").expect_success();
    }
    let _ = cluster.run_ok("compose exec -T web cp /site/page /site/upload");
    let _ = cluster.run_ok("compose rollback");
    assert_eq!(up("second", "rm /site/upload; exit 3").code, Some(1));

    let _ = cluster.run_ok("compose rollback --data --yes");
    assert_eq!(cluster.run_ok("compose exec -T web cat /site/upload"), "second");
}

#[test]
fn restore_leaves_out_the_edits_that_were_not_deployed_before_the_backup() {
    let cluster = DevCluster::single_node();
    let shop = create_shop(&cluster);
    set_backup_target(&cluster);
    let web = format!("{SERVER}, command: sleep 3600, env_file: app.env, volumes: ['data:/data']");
    shop.write("compose.yaml", &format!("services: {{web: {{{web}}}}}\nvolumes: {{data: }}"));
    shop.write("app.env", "VERSION=good");
    let _ = shop.compose_ok("up");
    shop.write("app.env", "VERSION=bad");
    for arguments in ["backup", "up", "restore --yes"] {
        let _ = shop.compose_ok(arguments);
    }
    assert_eq!(shop.shell("cat app.env").trim(), "VERSION=good");
}

#[test]
fn large_files_of_a_release_leave_room_in_a_quota() {
    let cluster = DevCluster::single_node();
    cluster.load_guestbook_images();
    let directory = cluster.directory();
    let web = format!("{SERVER}, command: sleep 3600, volumes: ['./site:/site:ro']");
    fs::write(directory.join("compose.yaml"), format!("name: shop\nservices: {{web: {{{web}}}}}")).unwrap();
    fs::create_dir(directory.join("site")).unwrap();
    for index in 0..30 {
        fs::write(directory.join(format!("site/photo{index}")), format!("{index:020000}")).unwrap();
    }
    let _ = cluster.run_ok("create namespace shop");
    let set_quota = |secrets: u32| {
        let metadata = "{name: team, namespace: shop}";
        cluster.apply(&format!(
            "{{apiVersion: v1, kind: ResourceQuota, metadata: {metadata}, spec: {{hard: {{secrets: '{secrets}'}}}}}}"
        ));
    };
    set_quota(1);
    cluster.run("compose up").assert_error(1, &["exceeded quota"]);
    assert_eq!(cluster.run_ok("get secrets -n shop -o name"), "");
    set_quota(10);
    assert!(cluster.run_ok("compose up").contains("Release 1 is ready"));
}
