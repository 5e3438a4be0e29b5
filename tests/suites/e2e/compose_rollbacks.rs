//! The checks before a Compose release, and the ways back from it.

use std::thread;

use quorate_tests::e2e::{
    cluster::{DevCluster, WAIT_TIMEOUT},
    compose::ProjectDirectory,
    wait::{ensure, wait_for},
};

use crate::compose_recovery::{mount_own_srv, set_backup_target};

pub(crate) const SERVER: &str = "image: guestbook/nginx:1, restart: always, stop_grace_period: 1s";

pub(crate) fn create_shop(cluster: &DevCluster) -> ProjectDirectory<'_> {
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

/// Writes a service whose variable and env file both say `value`.
fn write_settings(shop: &ProjectDirectory<'_>, value: &str) {
    let web = format!("{SERVER}, command: sleep 3600, environment: [MODE], env_file: app.env");
    shop.write("compose.yaml", &format!("services: {{web: {{{web}}}}}"));
    shop.write(".env", &format!("MODE={value}"));
    shop.write("app.env", &format!("LEVEL={value}"));
}

fn wait_for_settings(shop: &ProjectDirectory<'_>, value: &str) {
    wait_for(&format!("the settings `{value}`"), WAIT_TIMEOUT, || {
        let output = shop.exec("web", "echo $MODE $LEVEL");
        ensure(output.stdout == format!("{value} {value}\n"), output.to_string())
    });
}

#[test]
fn earlier_revision_and_each_run_keep_their_own_variables() {
    let cluster = DevCluster::single_node();
    let shop = create_shop(&cluster);
    let program = cluster.command("").get_program().to_str().unwrap().to_owned();
    for command in ["compose up", "apply -f compose.yaml"] {
        for value in ["good", "bad"] {
            write_settings(&shop, value);
            let _ = shop.shell(&format!("{program} {command}"));
            wait_for_settings(&shop, value);
        }
        let _ = cluster.run_ok("rollout undo deploy/web -n shop");
        wait_for_settings(&shop, "good");
    }

    let secrets = || cluster.run_ok("get secrets -n shop -o name");
    let before = secrets();
    thread::scope(|scope| {
        for name in ["ann", "bob", "cy"] {
            let script = format!("MODE={name} {program} compose run -T --rm -e OWN={name} web sh -c 'echo $MODE $OWN'");
            let shop = &shop;
            scope.spawn(move || assert_eq!(shop.shell(&script), format!("{name} {name}\n")));
        }
    });
    wait_for("the Secrets of the runs to go", WAIT_TIMEOUT, || ensure(secrets() == before, secrets()));
}

#[test]
fn history_leaves_room_in_a_quota() {
    let cluster = DevCluster::single_node();
    let shop = create_shop(&cluster);
    let _ = cluster.run_ok("create namespace shop");
    let quota = "{apiVersion: v1, kind: ResourceQuota, metadata: {name: team}, spec: {hard: {secrets: '10'}}}";
    let _ = cluster.run_with_stdin("apply -n shop -f -", quota).expect_success();
    for build in 1..=5 {
        write_settings(&shop, &build.to_string());
        let _ = shop.compose_ok("up -d");
    }
    let _ = cluster.run_ok("create secret generic own -n shop --from-literal a=b");
    let _ = shop.compose_ok("rollback");
    wait_for_settings(&shop, "4");

    let program = cluster.command("").get_program().to_str().unwrap().to_owned();
    for build in 6..=9 {
        write_settings(&shop, &build.to_string());
        let _ = shop.shell(&format!("{program} apply -f compose.yaml"));
        wait_for_settings(&shop, &build.to_string());
    }
}

#[test]
fn task_runs_only_after_a_whole_copy() {
    let cluster = DevCluster::single_node();
    let shop = create_shop(&cluster);
    let _ = shop.shell("install -d -m 777 data; mkdir steps; echo 'echo orders >/data/table' >steps/run");
    let file = |volumes: &str| {
        let mounts = format!("volumes: ['./data:/data', './steps:/steps:ro'{volumes}]");
        let task = format!("image: guestbook/nginx:1, restart: 'no', command: sh /steps/run, {mounts}");
        format!("services: {{migrate: {{{task}}}}}\nvolumes: {{media: {{external: true}}}}\n")
    };
    shop.write("compose.yaml", &file(""));
    let _ = shop.compose_ok("up");
    shop.write("steps/run", "echo dropped >/data/table");
    let _ = shop.compose_ok("up");
    assert_eq!(shop.shell("cat data/table"), "dropped\n");
    let _ = shop.compose_ok("rollback --data --yes");
    assert_eq!(shop.shell("cat data/table"), "orders\n");

    let _ = shop.compose_ok("down");
    let _ = shop.shell("rm -r data");
    shop.write("steps/run", "exit 0");
    let _ = shop.compose_ok("up");
    shop.write("data/table", "orders\n");

    let spec = "accessModes: [ReadWriteOnce], storageClassName: ''";
    let media = format!(
        "{{apiVersion: v1, kind: PersistentVolume, metadata: {{name: media}}, \
           spec: {{{spec}, capacity: {{storage: 1Gi}}, hostPath: {{path: /run/media}}}}}}\n---\n\
         {{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {{name: media, namespace: shop}}, \
           spec: {{{spec}, resources: {{requests: {{storage: 1Gi}}}}}}}}"
    );
    let _ = cluster.run_with_stdin("apply -f -", &media).expect_success();
    let _ = cluster.run_ok("wait pvc/media -n shop --for=jsonpath={.status.phase}=Bound");
    shop.write("compose.yaml", &file(", 'media:/media'"));
    shop.compose("up").assert_error(1, &["failed to copy volume media", "--data-copy never", "no-data-copy"]);
    assert_eq!(shop.shell("cat data/table"), "orders\n");
}

#[test]
fn release_does_not_wait_for_the_copy_of_a_lost_node() {
    let cluster = DevCluster::up();
    let shop = create_shop(&cluster);
    let write = |version: u32| {
        let on = |node| format!("command: sleep 3600, deploy: {{placement: {{constraints: [node.hostname=={node}]}}}}");
        let db = format!("db: {{{SERVER}, {}, volumes: ['orders:/data']}}", on("n3"));
        let web = format!("web: {{{SERVER}, {}, environment: [VERSION={version}]}}", on("n1"));
        shop.write("compose.yaml", &format!("services: {{{db}, {web}}}\nvolumes: {{orders: {{}}}}"));
    };
    write(1);
    let _ = shop.compose_ok("up");
    let _ = cluster.run_ok("dev kill n3");
    wait_for("the loss of n3 to be noticed", WAIT_TIMEOUT, || {
        let node = cluster.run("get node n3 --no-headers --request-timeout 5s");
        ensure(node.stdout.contains("NotReady"), node.to_string())
    });
    write(2);
    shop.compose("up web").assert_error(1, &["failed to copy volume orders", "not Ready", "--data-copy never"]);
    let _ = shop.compose_ok("up --data-copy never web");
    assert_eq!(shop.exec_ok("web", "echo $VERSION"), "2\n");
}

#[test]
fn rollback_with_data_never_starts_the_version_that_crashed() {
    let cluster = DevCluster::single_node();
    let shop = create_shop(&cluster);
    let _ = shop.shell("install -d -m 777 data; echo old >state; chmod 666 state");
    let write = |script: &str| {
        let keys = "volumes: ['./data:/data', './state:/state'], deploy: {update_config: {order: start-first}}";
        shop.write("compose.yaml", &format!("services: {{web: {{{SERVER}, {keys}, command: [sh, -c, '{script}']}}}}"));
    };
    write("exec sleep 3600");
    let _ = shop.compose_ok("up");
    shop.write("data/table", "orders\n");
    write("echo dropped >/data/table; echo dropped >/state; exit 3");
    assert_eq!(shop.compose("up").code, Some(1));
    assert_eq!(shop.shell("cat data/table state"), "dropped\ndropped\n");

    write("echo corrected");
    for expected in ["orders\n", "orders\nlater\n"] {
        let output = shop.compose("rollback --data --yes");
        assert!(output.code == Some(0) && output.stderr.contains("rollback 2 --data` undoes this"), "{output}");
        assert_eq!(shop.exec_ok("web", "cat /data/table; echo later >>/data/table"), expected);
    }
    assert_eq!(shop.shell("cat state; grep -c corrected compose.yaml"), "old\n1\n");
}

#[test]
fn overtaken_release_writes_no_further_service() {
    let cluster = DevCluster::single_node();
    let shop = create_shop(&cluster);
    let file = |version: &str, check: &str| {
        let health = format!("healthcheck: {{test: [CMD, sh, -c, '{check}'], interval: 1s, start_period: 10m}}");
        let wait = "depends_on: {db: {condition: service_healthy}}";
        let db = format!("db: {{{SERVER}, command: sleep 3600, {health}}}");
        format!("services: {{{db}, web: {{{SERVER}, command: sleep 3600, environment: [NAME={version}], {wait}}}}}")
    };
    shop.write("slow.yaml", &file("slow", "exit 1"));
    shop.write("compose.yaml", &file("quick", "exit 0"));
    thread::scope(|scope| {
        let slow = scope.spawn(|| shop.compose("-f slow.yaml up"));
        wait_for("the first release to wait", WAIT_TIMEOUT, || cluster.json("get deployment db -n shop"));
        let _ = shop.compose_ok("up");
        let slow = slow.join().unwrap();
        assert!(slow.code == Some(1) && slow.stderr.contains("has replaced it with a release"), "{slow}");
    });
    assert_eq!(shop.exec_ok("web", "echo $NAME"), "quick\n");
}

#[test]
fn rollback_with_data_keeps_the_compose_files_of_a_mounted_project_directory() {
    let cluster = DevCluster::single_node();
    let shop = create_shop(&cluster);
    let write = |table: &str| {
        let command = format!("command: [sh, -c, 'echo {table} >/app/table; exec sleep 3600']");
        shop.write("compose.yaml", &format!("services: {{web: {{{SERVER}, volumes: ['.:/app'], {command}}}}}"));
    };
    for table in ["orders", "dropped"] {
        write(table);
        let _ = shop.compose_ok("up");
    }
    write("corrected");
    shop.write("later", "text");
    let _ = shop.compose_ok("rollback --data --yes");
    assert_eq!(shop.shell("ls; cat table; grep -c corrected compose.yaml"), "compose.yaml\ntable\norders\n1\n");
}

#[test]
fn nothing_of_a_bad_release_runs_after_its_rollback_and_no_quota_blocks_that() {
    let cluster = DevCluster::single_node();
    let shop = create_shop(&cluster);
    let _ = cluster.run_ok("create namespace shop");
    let quota = "{apiVersion: v1, kind: ResourceQuota, metadata: {name: team}, spec: {hard: {configmaps: '4'}}}";
    let _ = cluster.run_with_stdin("apply -n shop -f -", quota).expect_success();
    let write = |script: &str| {
        let web =
            format!("{SERVER}, user: root, volumes: ['data:/data', 'unused:/unused'], command: [sh, -c, '{script}']");
        let tool = format!("{SERVER}, command: sleep 3600, profiles: [tools], depends_on: [web]");
        let services = format!("services: {{web: {{{web}}}, tool: {{{tool}}}}}");
        shop.write("compose.yaml", &format!("{services}\nvolumes: {{data: , unused: }}"));
    };
    write("exec sleep 3600");
    let _ = shop.compose_ok("up");
    let _ = shop.exec_ok("web", "echo orders >/data/table");
    write("echo dropped >/data/table; exit 3");
    assert_eq!(shop.compose("up").code, Some(1));
    for arguments in ["run -d --no-deps tool", "run -d --no-deps web sleep 3600", "rollback --data --yes"] {
        let _ = shop.compose_ok(arguments);
    }
    assert!(!cluster.run_ok("get pods -n shop -o name").contains("-run-"));

    shop.compose("scale web=2").assert_error(1, &["has returned to release 1", "quorate scale"]);
    let _ = shop.compose_ok("stop");
    shop.compose("run -T --rm tool true").assert_error(1, &["has returned to release 1", "--no-deps"]);
    let _ = shop.compose_ok("start");
    assert_eq!(shop.exec_ok("web", "cat /data/table"), "orders\n");

    // The undo needs the volume that was empty too. Its release crashes again.
    let undone = shop.compose("rollback 2 --data --yes");
    assert!(undone.stderr.contains("rollback 3 --data` undoes this"), "{undone}");
}

#[test]
fn restore_brings_back_a_deleted_claim_that_its_release_mounts() {
    let cluster = DevCluster::single_node();
    let shop = create_shop(&cluster);
    set_backup_target(&cluster);
    let deploy = |mounts: &str| {
        let web = format!("{SERVER}, user: root, command: sleep 3600, volumes: [{mounts}]");
        shop.write("compose.yaml", &format!("services: {{web: {{{web}}}}}\nvolumes: {{data: , extra: }}"));
        let _ = shop.compose_ok("up");
    };
    deploy("'data:/data', 'extra:/extra'");
    let _ = shop.exec_ok("web", "echo photo >/extra/photo");
    let _ = shop.compose_ok("backup");
    deploy("'data:/data'");
    let _ = cluster.run_ok("delete pvc extra -n shop");
    let _ = shop.compose_ok("restore --yes");
    assert_eq!(shop.exec_ok("web", "cat /extra/photo"), "photo\n");
}

#[test]
fn applied_service_keeps_running_if_a_quota_refuses_its_secret() {
    let cluster = DevCluster::single_node();
    let shop = create_shop(&cluster);
    let apply = format!("{} apply -f compose.yaml", cluster.command("").get_program().display());
    write_settings(&shop, "1");
    let _ = shop.shell(&apply);
    wait_for_settings(&shop, "1");
    let quota = "{apiVersion: v1, kind: ResourceQuota, metadata: {name: team}, spec: {hard: {secrets: '1'}}}";
    let _ = cluster.run_with_stdin("apply -n shop -f -", quota).expect_success();
    write_settings(&shop, "2");
    let output = shop.shell(&format!("! {apply} 2>&1"));
    assert!(output.contains("so it stays as it is") && !output.contains("web: ready (updated)"), "{output}");
    wait_for_settings(&shop, "1");
}
