//! A Compose project as one unit on three hosts: its backup, its move, and its return after the loss of its machine.

use std::fs;

use quorate_tests::e2e::{
    cluster::{DevCluster, WAIT_TIMEOUT},
    compose::ProjectDirectory,
    wait::{ensure, format_elapsed, now, wait_for},
};
use serde_json::Value;

use crate::service_host::host_dir;

/// The services share no volume, so only the project keeps them on one node.
const PROJECT: &str = r#"
services:
  web:
    image: guestbook/nginx:1
    restart: always
    environment:
      GREETING: ${GREETING:?}
    ports: ["8088:80"]
    volumes: ["uploads:/uploads", "./nginx.conf:/etc/nginx/nginx.conf:ro"]
    depends_on:
      db: {condition: service_healthy}
  db:
    image: guestbook/postgres:1
    restart: always
    command: sh -ec 'test -e $$PGDATA/PG_VERSION || initdb --no-sync --auth=trust; exec postgres -k /tmp -c jit=off'
    stop_signal: SIGINT
    volumes: ["./data:/var/lib/postgresql/data", "archive:/archive"]
    healthcheck: {test: [CMD, pg_isready, -h, /tmp], interval: 1s, start_period: 60s}
volumes:
  archive:
  uploads:
"#;

const NGINX_CONFIG: &str = "
error_log stderr;
pid /tmp/nginx.pid;
events {}
http { access_log off; server { listen 80; root /uploads; } }
";

/// Prints the project's files, and the owners and modes that must stay.
const DESCRIBE_FILES: &str = "
stat -c '%n %u:%g %a' compose.yaml .env nginx.conf data data/PG_VERSION
cat compose.yaml .env nginx.conf";

const CLAIMS: [&str; 4] = ["archive", "bind-data", "compose-home", "uploads"];

#[test]
fn project_is_backed_up_moved_and_restored_after_the_loss_of_its_machine() {
    let cluster = DevCluster::up();
    cluster.load_guestbook_images();
    set_backup_target(&cluster);
    let first = deploy(&cluster, "n2", "shop");
    let [second, third] = ["n3", "n1"].map(|host| ProjectDirectory::new(&cluster, host, "shop"));
    assert!(first.exists() && !second.exists() && !third.exists(), "the hosts must not share the directory");
    let files = first.shell(DESCRIBE_FILES);
    assert!(files.contains("\ndata 999:999 700\n"), "{files}");
    check_data(&cluster, &first, "n2", "tea\n");
    check_volume_list(&cluster, first.path());
    back_up(&cluster);

    // These commands run on a machine that is not a node, and that has none of the project's files.
    let started = now();
    let moved = cluster.run_ok("compose -p shop move n3");
    assert!(moved.contains("The originals stay on node/n2. This project has left them.\n"), "{moved}");
    assert_eq!(second.shell(DESCRIBE_FILES), files);
    check_data(&cluster, &second, "n3", "tea\n");
    println!("the project runs on n3 {} after the start of the move", format_elapsed(started));
    let _ = second.exec_ok("db", "echo written >$PGDATA/after-move");
    assert_eq!(second.shell("cat data/after-move"), "written\n");
    assert_eq!(first.shell(&format!("test ! -e data/after-move\n{DESCRIBE_FILES}")), files);

    query(&second, "insert into orders values ('toast')");
    back_up(&cluster);
    let started = now();
    let _ = cluster.run_ok("dev kill n3");
    wait_for("the loss of n3 to be noticed", WAIT_TIMEOUT, || {
        let node = cluster.run("get node n3 --no-headers --request-timeout 5s");
        ensure(node.stdout.contains("NotReady"), node.to_string())
    });
    cluster.run("compose -p shop move n1").assert_error(1, &["quorate compose restore --node n1"]);
    assert!(!third.exists());

    let restored = cluster.run_ok("compose -p shop restore --node n1 --yes");
    assert!(restored.contains("Project shop is restored."), "{restored}");
    assert_eq!(third.shell(DESCRIBE_FILES), files);
    check_data(&cluster, &third, "n1", "tea\ntoast\n");
    println!("the project runs on n1 {} after the loss of n3", format_elapsed(started));

    // The restored files describe what runs, so they need no editing.
    let before = pods_on(&cluster, "n1");
    assert_eq!(before.lines().count(), 2, "{before}");
    let _ = third.compose_ok("up");
    assert_eq!(pods_on(&cluster, "n1"), before);
    assert_eq!(query(&third, "select item from orders order by item"), "tea\ntoast\n");
}

#[test]
fn project_is_updated_moved_and_restored_after_its_namespace_has_got_an_editor() {
    let cluster = DevCluster::up();
    cluster.load_guestbook_images();
    set_backup_target(&cluster);
    // The rest of `/run` belongs to the system, and no namespace keeps such a path.
    let directory = "/run/media/shop";
    let first = deploy(&cluster, "n2", directory);
    let files = first.shell(DESCRIBE_FILES);
    let _ = cluster.run_ok("user add ada --role edit -n shop");
    assert!(cluster.run_ok("get namespace shop -o yaml").contains("enforce: baseline"));

    let _ = first.compose_ok("up --force-recreate");
    check_data(&cluster, &first, "n2", "tea\n");
    let _ = cluster.run_ok("compose -p shop move n3");
    let second = ProjectDirectory::new(&cluster, "n3", directory);
    assert_eq!(second.shell(DESCRIBE_FILES), files);
    back_up(&cluster);

    query(&second, "insert into orders values ('toast')");
    let _ = cluster.run_ok("compose -p shop restore --yes");
    check_data(&cluster, &second, "n3", "tea\n");
}

const OUTSIDE_PROJECT: &str = "
services:
  web:
    image: guestbook/nginx:1
    restart: always
    user: root
    stop_grace_period: 1s
    entrypoint: [sleep, infinity]
    volumes: ['db:/db', '/srv/photos:/photos', '/srv/notes.db:/notes.db']
volumes:
  db:
";

/// Gives a host a `/srv` on its own disk.
pub(crate) fn mount_own_srv(cluster: &DevCluster, host: &str) {
    let own = host_dir(host).join("srv");
    fs::create_dir_all(&own).unwrap();
    let _ = cluster.exec_on(host, &format!("mount --bind {} /srv", own.display())).expect_success();
}

#[test]
fn paths_outside_a_project_are_backed_up_and_replaced_only_by_name() {
    let cluster = DevCluster::up();
    cluster.load_guestbook_images();
    mount_own_srv(&cluster, "n1");
    mount_own_srv(&cluster, "n2");
    set_backup_target(&cluster);
    let shop = ProjectDirectory::create(&cluster, "n2", "shop");
    shop.write("compose.yaml", OUTSIDE_PROJECT);
    shop.write("/srv/notes.db", "");
    let _ = shop.compose_ok("up");
    let write = |word: &str| shop.exec_ok("web", &format!("echo {word} | tee /db/row /photos/photo /notes.db; sync"));
    let expect_data = |expected: &str| {
        wait_for("the data", WAIT_TIMEOUT, || {
            let output = cluster.run("compose -p shop exec -T web cat /db/row /photos/photo /notes.db");
            ensure(output.stdout.replace('\n', " ").trim() == expected, output.to_string())
        });
    };
    let _ = write("old");
    let output = cluster.run_ok("compose -p shop backup");
    assert_eq!(output.matches(" backed up as snapshot ").count(), 4, "the site, the project and two paths: {output}");
    cluster.run("compose -p shop move n1").assert_error(1, &["moves leave out /srv/photos"]);

    let _ = write("new");
    let restored = cluster.run("compose -p shop restore --yes");
    assert!(restored.code == Some(0) && restored.stderr.contains("/srv/photos already has files"), "{restored}");
    expect_data("old new new");
    let _ = cluster.run_ok("restore claim bind--srv-photos -n shop --yes");
    expect_data("old old new");

    let _ = cluster.run_ok("dev kill n2");
    wait_for("the loss of n2 to be noticed", WAIT_TIMEOUT, || {
        let node = cluster.run("get node n2 --no-headers --request-timeout 5s");
        ensure(node.stdout.contains("NotReady"), node.to_string())
    });
    fs::write(host_dir("n1").join("srv/notes.db"), "other\n").unwrap();
    let _ = cluster.run_ok("compose -p shop restore --node n1 --yes");
    expect_data("old old other");
}

#[test]
fn target_on_the_file_system_of_the_data_is_refused_or_reported() {
    let cluster = DevCluster::single_node();
    cluster.load_guestbook_images();
    mount_own_srv(&cluster, "n1");
    let shop = ProjectDirectory::create(&cluster, "n1", "shop");
    shop.write("compose.yaml", OUTSIDE_PROJECT);
    let _ = shop.compose_ok("up");
    let own = host_dir("n1").join("srv/backups");
    fs::create_dir(&own).unwrap();
    cluster.run("backup setup /srv/backups").assert_error(1, &["same file system", "--allow-same-file-system"]);
    assert_eq!(fs::read_dir(&own).unwrap().count(), 0);

    set_backup_target(&cluster);
    let _ = cluster.run_ok("compose -p shop backup");
    let target = cluster.directory().join("target").display().to_string();
    let _ = shop.shell(&format!("cp -a {target}/. /srv/backups; mount --bind /srv/backups {target}"));
    // It lists the backups that it has made all the same.
    let incomplete = cluster.run("compose -p shop backup");
    assert_eq!(incomplete.code, Some(1), "{incomplete}");
    assert!(incomplete.stderr.contains("is on a file system with data of its node"), "{incomplete}");
    assert!(cluster.run("problems").stdout.contains("BackupOnSameFileSystem"));

    let _ = cluster.run_ok(&format!("volume target set {target} --password-file password --allow-same-file-system"));
    let _ = cluster.run_ok("compose -p shop backup");
    assert!(!cluster.run("problems").stdout.contains("BackupOnSameFileSystem"));
    assert!(cluster.run_ok("explain loss node/n1").contains("no backup would remain"));
}

/// Makes a directory that all hosts share the backup target.
pub(crate) fn set_backup_target(cluster: &DevCluster) {
    let target = cluster.directory().join("target");
    fs::create_dir(&target).unwrap();
    fs::write(cluster.directory().join("password"), "correct horse battery").unwrap();
    let _ = cluster.run_ok(&format!("volume target set {} --password-file password", target.display()));
}

/// Starts the project on a host, and puts data into each of its volumes.
fn deploy<'a>(cluster: &'a DevCluster, host: &'a str, directory: &str) -> ProjectDirectory<'a> {
    let shop = ProjectDirectory::create(cluster, host, directory);
    shop.write("compose.yaml", PROJECT);
    shop.write("nginx.conf", NGINX_CONFIG);
    shop.write(".env", "GREETING=welcome\n");
    let _ = shop.shell("chmod 600 .env; install -d -o 999 -g 999 -m 700 data");
    let _ = shop.compose_ok("up");
    query(&shop, "create table orders as select 'tea'::text as item");
    let _ = shop.exec_ok("web", "echo photo >/uploads/photo");
    let _ = shop.exec_ok("-u root db", "echo dump >/archive/dump");
    shop
}

fn query(shop: &ProjectDirectory<'_>, statement: &str) -> String {
    shop.exec_ok("db", &format!("psql -h /tmp -Atc \"{statement}\""))
}

fn back_up(cluster: &DevCluster) {
    let output = cluster.run_ok("compose -p shop backup");
    assert!(output.ends_with("Project shop is backed up.\n"), "{output}");
    wait_for("a backup of every volume", WAIT_TIMEOUT, || {
        let volumes = volumes(cluster)?;
        ensure(volumes.iter().all(|volume| volume["lastBackup"].is_i64()), format!("{volumes:#?}"))
    });
}

/// Returns the rows of `quorate volume list`, which are those of [`CLAIMS`].
fn volumes(cluster: &DevCluster) -> Result<Vec<Value>, String> {
    let list = cluster.json("volume list -n shop")?;
    let volumes = list["items"].as_array().unwrap();
    ensure(volumes.iter().map(|volume| volume["claim"].as_str().unwrap()).eq(CLAIMS), list.to_string())?;
    Ok(volumes.clone())
}

fn pods_on(cluster: &DevCluster, host: &str) -> String {
    cluster.run_ok(&format!("get pods -n shop --field-selector spec.nodeName={host} -o name"))
}

/// Checks that a bind mount is listed and measured like a claim.
fn check_volume_list(cluster: &DevCluster, directory: &str) {
    let data = format!("{directory}/data");
    wait_for("the size of ./data", WAIT_TIMEOUT, || {
        let volumes = volumes(cluster)?;
        let paths: Vec<_> = volumes.iter().map(|volume| volume["hostPath"].as_str()).collect();
        assert_eq!(paths, [None, Some(data.as_str()), Some(directory), None]);
        // An empty PostgreSQL database is larger than this.
        ensure(volumes[1]["usedBytes"].as_u64() > Some(10 << 20), format!("{volumes:#?}"))
    });
    let table = cluster.run_ok("volume list -n shop");
    assert!(table.lines().any(|row| row.starts_with("bind-data ") && row.ends_with(&data)), "{table}");
}

/// Waits until the project runs on a host, and checks that it has all of its data there.
fn check_data(cluster: &DevCluster, shop: &ProjectDirectory<'_>, host: &str, orders: &str) {
    wait_for(&format!("all volumes and services to be on {host}"), WAIT_TIMEOUT * 2, || {
        let volumes = volumes(cluster)?;
        ensure(volumes.iter().all(|volume| volume["node"] == host), format!("{volumes:#?}"))?;
        let running = shop.compose("ps --status running --format {{.Service}}={{.Node}}");
        ensure(running.stdout == format!("db={host}\nweb={host}\n"), running.to_string())
    });
    let found = wait_for("the database", WAIT_TIMEOUT, || {
        let output = shop.exec("db", "psql -h /tmp -Atc 'select item from orders order by item'");
        ensure(output.code == Some(0), output.to_string()).map(|()| output.stdout)
    });
    assert_eq!(found, orders);
    assert_eq!(shop.exec_ok("-u root db", "cat /archive/dump"), "dump\n");
    assert_eq!(shop.exec_ok("web", "echo $GREETING"), "welcome\n");
    wait_for("the upload on the published port", WAIT_TIMEOUT, || {
        let output = cluster.exec_on("n1", "curl -sS -m 3 --noproxy * http://10.99.0.1:8088/photo");
        ensure(output.stdout == "photo\n", output.to_string())
    });
}
