//! Standbys on three hosts: three databases through power cuts and failovers, a switch, and the faults that a copy must survive.

mod takeover;

use std::{env, fs};

use quorate_proto::clock::Timestamp;
use quorate_tests::e2e::{
    cluster::{DevCluster, HOSTS, WAIT_TIMEOUT},
    compose::ProjectDirectory,
    images,
    wait::{ensure, format_elapsed, now, wait_for},
};
use serde_json::Value;

use crate::{
    compose_recovery::{mount_own_srv, set_backup_target},
    compose_rollbacks::SERVER,
    csi::api::Api,
};

/// For each order, the writer uploads a file, and then commits a row to SQLite, MariaDB and PostgreSQL in that order.
const PROJECT: &str = r#"
volumes: {uploads: , maria: , sqlite: , cache: }
services:
  db:
    image: guestbook/postgres:1
    restart: always
    command: sh -ec 'test -e $$PGDATA/PG_VERSION || initdb --auth=trust --data-checksums; exec postgres -k /tmp -c jit=off'
    stop_signal: SIGINT
    volumes: ["./data:/var/lib/postgresql/data", "./tmp:/scratch", "cache:/tmp"]
    healthcheck: {test: [CMD, pg_isready, -h, /tmp], interval: 1s, start_period: 60s}
  maria:
    image: guestbook/postgres:1
    restart: always
    user: root
    command: mariadbd --no-defaults --user=root --datadir=/maria --socket=/tmp/maria --skip-grant-tables --skip-networking
      --innodb-log-file-size=8M --innodb-buffer-pool-size=16M
    volumes: ["maria:/maria", "cache:/tmp"]
    healthcheck: {test: [CMD, mariadb, -S, /tmp/maria, -e, select 1], interval: 1s, start_period: 60s}
  writer:
    image: guestbook/postgres:1
    restart: always
    user: root
    stop_grace_period: 1s
    environment: {PGHOST: /tmp, PGUSER: postgres, MYSQL_UNIX_PORT: /tmp/maria}
    command:
      - sh
      - -ec
      - |
        table='create table if not exists orders (id int primary key)'
        psql -c "$$table; create extension if not exists amcheck"
        mariadb -e "create database if not exists shop; use shop; $$table"
        sqlite3 /sqlite/db "pragma journal_mode=wal; $$table"
        id=$$(psql -Atc 'select coalesce(max(id), 0) from orders')
        while id=$$((id + 1)); do echo $$id >/uploads/$$id; busybox fsync /uploads/$$id || busybox sync
          sqlite3 -cmd '.timeout 9000' /sqlite/db "replace into orders values ($$id)"
          mariadb -e "replace into shop.orders values ($$id)"
          psql -qc "insert into orders values ($$id)"; sleep 0.2; done
    volumes: ["uploads:/uploads", "sqlite:/sqlite", "cache:/tmp"]
    depends_on: {db: {condition: service_healthy}, maria: {condition: service_healthy}}
"#;

const IDLE_PROJECT: &str = "
services:
  web: {image: 'guestbook/nginx:1', restart: always, user: root, stop_grace_period: 1s, command: sleep 3600, volumes: ['files:/files']}
volumes: {files: }
";

fn standby(cluster: &DevCluster) -> Result<Value, String> {
    let list = cluster.json("volume list -n shop")?;
    list["standbys"].get(0).cloned().ok_or_else(|| list.to_string())
}

/// Waits for a copy with everything that has been written by now, and returns the standby.
fn wait_for_round(cluster: &DevCluster) -> Value {
    let since = wall_time(cluster);
    wait_for("a round", WAIT_TIMEOUT * 2, || {
        let standby = standby(cluster)?;
        ensure(standby["copy"]["time"].as_i64() > Some(since), standby.to_string()).map(|()| standby)
    })
}

/// The hosts share this machine's clock.
fn wall_time(cluster: &DevCluster) -> i64 {
    wait_for("a host", WAIT_TIMEOUT, || {
        let times = HOSTS.into_iter().map(|host| cluster.exec_on(host, "date +%s").stdout);
        times.filter_map(|time| time.trim().parse().ok()).next().ok_or_else(String::new)
    })
}

fn wait_for_problem(cluster: &DevCluster, words: &[&str]) {
    wait_for(&format!("the problem {words:?}"), WAIT_TIMEOUT * 2, || {
        let problems = cluster.run("problems --request-timeout 10s");
        ensure(words.iter().all(|word| problems.stdout.contains(word)), problems.to_string())
    });
}

fn exec(cluster: &DevCluster, service: &str, script: &str) -> String {
    wait_for(&format!("`{script}` to succeed"), WAIT_TIMEOUT * 2, || {
        let output = cluster.run_with_stdin(&format!("compose -p shop exec -T {service} sh -e"), script);
        ensure(output.code == Some(0), output.to_string()).map(|()| output.stdout)
    })
}

fn last_order(cluster: &DevCluster) -> u64 {
    exec(cluster, "writer", "psql -Atc 'select coalesce(max(id), 0) from orders'").trim().parse().unwrap()
}

/// Checks each database's integrity, that all have the orders up to `known`, and that each order has its upload.
fn check_orders(cluster: &DevCluster, known: u64) {
    let check = "select count(*) = max(id), max(id), (select count(*) from verify_heapam('orders')) from orders";
    let script =
        format!("psql -Atc \"select bt_index_parent_check('orders_pkey', true)\" >/dev/null; psql -Atc \"{check}\"");
    let output = exec(cluster, "writer", &script);
    let ["t", last, "0"] = output.trim().split('|').collect::<Vec<_>>()[..] else { panic!("{output}") };
    assert!(last.parse::<u64>().unwrap() >= known, "{last} is less than {known}");
    let count = format!("select count(*) from orders where id <= {last}");
    let script = format!(
        "mariadb -N shop -e 'check table orders extended; {count}'
         sqlite3 -cmd '.timeout 9000' /sqlite/db 'pragma integrity_check; {count}'"
    );
    assert_eq!(exec(cluster, "writer", &script), format!("shop.orders\tcheck\tstatus\tOK\n{last}\nok\n{last}\n"));
    let missing =
        format!("for id in $(busybox seq {last}); do read text </uploads/$id; [ \"$text\" = $id ] || echo $id; done");
    assert_eq!(exec(cluster, "writer", &format!("set +e; {missing}; true")), "");
}

fn boot(cluster: &DevCluster, host: &str) {
    let _ = cluster.run_ok(&format!("dev start --no-daemon {host}"));
    mount_own_srv(cluster, host);
    let _ = cluster.run_ok(&format!("dev start {host}"));
}

/// `CUTS` in the environment overrides the number of a test's faults.
fn cuts(default: u32) -> u32 {
    env::var("CUTS").map_or(default, |cuts| cuts.parse().unwrap())
}

/// Deploys [`PROJECT`] on n2, with more lines at its end. Returns the output.
fn deploy_databases(cluster: &DevCluster, more: &str) -> String {
    let archive = images::guestbook_with(cluster.directory(), &["mariadbd", "mariadb", "sqlite3"]);
    let _ = cluster.run_ok(&format!("dev load {}", archive.display()));
    for host in HOSTS {
        mount_own_srv(cluster, host);
    }
    let shop = ProjectDirectory::create(cluster, "n2", "/srv/shop");
    shop.write("compose.yaml", &format!("{PROJECT}{more}"));
    let _ = shop.shell("install -d -o 999 -g 999 -m 700 data tmp");
    let _ = shop.shell(r#"python3 -c 'import os; os.setxattr("data", "user.note", b"kept")'"#);
    shop.compose_ok("up")
}

/// Cuts the power of the primary and of the standby node in turn.
fn cut_power(default_cuts: u32) {
    let cluster = DevCluster::up();
    let summary = deploy_databases(&cluster, "x-quorate: {standby: {failover: manual, exclude: [cache, ./tmp]}}");
    assert!(summary.contains("has a standby"));
    for cut in 0..cuts(default_cuts) {
        let known = last_order(&cluster);
        let standby = wait_for_round(&cluster);
        let [primary, node] = ["primary", "node"].map(|field| standby[field].as_str().unwrap());
        if cut % 2 == 0 {
            // The cut comes when the next round's journal appears, or while it is applied.
            let copies = cluster.data_dir(node).join("pods/volumes/.standby");
            let file = if cut % 4 == 0 { "next.json" } else { "journal" };
            let watch = format!("until [ -e {}/*/{file} ]; do :; done", copies.display());
            let _ = ProjectDirectory::new(&cluster, node, "/").shell(&format!("timeout 25 bash -c '{watch}' || true"));
            let _ = cluster.run_ok(&format!("dev kill --power {node}"));
            let _ = cluster.run_ok(&format!("dev kill --power {primary}"));
            boot(&cluster, node);
        } else {
            let _ = cluster.run_ok(&format!("dev kill --power {primary}"));
        }
        wait_for_problem(&cluster, &["FailoverAvailable", "quorate compose -p shop -n shop failover"]);
        let refused = wait_for("the question", WAIT_TIMEOUT, || {
            let output = cluster.run("compose -p shop failover");
            ensure(output.stderr.contains("not confirmed"), output.to_string()).map(|()| output)
        });
        let announced = refused.stdout.split("up to ").nth(1).unwrap().split(' ').next().unwrap();
        let announced = announced.parse::<Timestamp>().unwrap().as_second();
        assert!(announced >= standby["copy"]["time"].as_i64().unwrap(), "{refused}");
        assert!(refused.stdout.contains("Excluded, and so empty"), "{refused}");
        cluster.run(&format!("compose -p shop restore --node {node} --yes")).assert_error(1, &["compose failover"]);
        assert!(!cluster.run("problems").stdout.contains("restore --node"));
        let started = now();
        let _ = cluster.run_ok("compose -p shop failover --yes");
        check_orders(&cluster, known);
        assert_eq!(exec(&cluster, "db", "busybox stat -c %u,%a /scratch"), "999,700\n");
        let note = r#"python3 -c 'import os; print(os.getxattr("data", "user.note").decode())'"#;
        assert_eq!(ProjectDirectory::new(&cluster, node, "/srv/shop").shell(note), "kept\n");
        println!("cut {cut}: the database answers on {node} {} after the command", format_elapsed(started));

        boot(&cluster, primary);
        cluster.wait_for_voters();
        wait_for_problem(&cluster, &["DataLeftBehind", &format!("/srv/shop/data on node {primary}")]);
        assert_eq!(cluster.run_ok(&format!("get pods -n shop --field-selector spec.nodeName={primary} -o name")), "");
        let _ = ProjectDirectory::new(&cluster, primary, "/srv/shop").shell("test -e data/PG_VERSION");
    }
    wait_for_round(&cluster);

    let _ = cluster.run_ok("compose -p shop move n2");
    wait_for_problem(&cluster, &["DataLeftBehind", ".kept of the path's disk, on node n2"]);
    let problems = cluster.run("problems").stdout;
    assert!(!problems.contains("/srv/shop/data on node n2"), "{problems}");
    check_orders(&cluster, 1);
}

#[test]
fn databases_fail_over_with_every_announced_write() {
    cut_power(1);
}

#[test]
fn long_databases_survive_thirty_power_cuts() {
    cut_power(30);
}

/// Returns the bytes that a host has received from the others.
fn received_bytes(cluster: &DevCluster, host: &str) -> u64 {
    let counters = cluster.exec_on(host, "cat /proc/net/dev").expect_success();
    let link = counters.lines().find_map(|line| line.trim().strip_prefix("eth0:")).unwrap();
    link.split_whitespace().next().unwrap().parse().unwrap()
}

fn copies_on(cluster: &DevCluster, host: &str) -> String {
    let copies = cluster.data_dir(host).join("pods/volumes/.standby");
    cluster.exec_on(host, &format!("find {} -type f -printf %p,%C@\\n", copies.display())).stdout
}

#[test]
fn failover_ends_a_switch_whose_source_is_lost_and_starts_nothing_after_down() {
    let cluster = DevCluster::up();
    cluster.load_guestbook_images();
    // The pod ignores its stop signal, which keeps the switch in one phase.
    let project = IDLE_PROJECT.replace("stop_grace_period: 1s", "stop_grace_period: 20s");
    let file = format!("name: shop{project}x-quorate: {{standby: {{failover: manual}}}}");
    std::fs::write(cluster.directory().join("compose.yaml"), file).unwrap();
    let _ = cluster.run_ok("compose up");
    exec(&cluster, "web", "echo order >/files/order");
    let primary = wait_for_round(&cluster)["primary"].as_str().unwrap().to_owned();
    let _ = cluster.run_ok("compose failover --no-wait");
    wait_for("the pod to be stopped", WAIT_TIMEOUT, || {
        let operations = cluster.run_ok("volume operations -n shop");
        ensure(operations.contains("Stopping"), operations)
    });
    let _ = cluster.run_ok(&format!("dev kill --power {primary}"));
    wait_for_problem(&cluster, &["FailoverAvailable"]);
    let _ = cluster.run_ok("compose failover --yes");
    assert_eq!(exec(&cluster, "web", "cat /files/order"), "order\n");

    let _ = cluster.run_ok(&format!("dev start {primary}"));
    cluster.wait_for_voters();
    let primary = wait_for_round(&cluster)["primary"].as_str().unwrap().to_owned();
    let _ = cluster.run_ok("compose down --timeout 1");
    let _ = cluster.run_ok(&format!("dev kill --power {primary}"));
    wait_for_problem(&cluster, &["FailoverAvailable"]);
    let _ = cluster.run_ok("compose failover --yes");
    assert_eq!(cluster.run_ok("get deployments -n shop -o name"), "");
}

#[test]
fn restore_does_not_discard_the_standby_of_a_lost_node() {
    let cluster = DevCluster::up();
    cluster.load_guestbook_images();
    set_backup_target(&cluster);
    let db = format!("db: {{{SERVER}, user: root, command: sleep 3600, volumes: ['data:/data']}}");
    let file =
        format!("name: shop\nservices: {{{db}}}\nvolumes: {{data: }}\nx-quorate: {{standby: {{failover: manual}}}}");
    fs::write(cluster.directory().join("compose.yaml"), file).unwrap();
    let _ = cluster.run_ok("compose up");
    let _ = cluster.run_ok("backup now");
    let _ = exec(&cluster, "db", "echo later >/data/order");
    let primary = wait_for_round(&cluster)["primary"].as_str().unwrap().to_owned();
    let _ = cluster.run_ok(&format!("dev kill --power {primary}"));
    wait_for_problem(&cluster, &["FailoverAvailable"]);
    let _ = cluster.run_ok(&format!("delete node {primary}"));
    wait_for_problem(&cluster, &["DataLost"]);

    for restore in ["restore claim data -n shop", "restore namespace shop", "compose restore"] {
        cluster.run(&format!("{restore} --yes")).assert_error(1, &["compose failover", "--snapshot"]);
    }
    let _ = cluster.run_ok("compose failover --yes");
    assert_eq!(exec(&cluster, "db", "cat /data/order"), "later\n");
}

#[test]
fn switch_loses_nothing_and_an_idle_or_emptied_project_writes_nothing() {
    let cluster = DevCluster::up();
    cluster.load_guestbook_images();
    let deploy = |extension: &str| {
        std::fs::write(cluster.directory().join("compose.yaml"), format!("name: shop{IDLE_PROJECT}{extension}"))
            .unwrap();
        let _ = cluster.run_ok("compose up");
        cluster.run_ok("get pods -n shop -o name")
    };
    let pods = deploy("");
    cluster.run("compose failover").assert_error(1, &["it has no standby"]);
    exec(&cluster, "web", "busybox head -c 30000000 /dev/urandom >/files/large");
    assert_eq!(deploy("x-quorate: {standby: true}"), pods);
    let first = wait_for_round(&cluster);
    let [primary, node] = ["primary", "node"].map(|field| first[field].as_str().unwrap());
    for command in ["compose ps", "status"] {
        let output = cluster.run_ok(command);
        assert!(output.contains(&format!("data on {primary}, standby on {node}, ")), "{output}");
    }
    wait_for("the loss to leave a copy", WAIT_TIMEOUT, || {
        let status = cluster.run_ok("status");
        ensure(!status.contains("only copy"), status)
    });
    assert!(cluster.run_ok(&format!("explain loss node/{primary}")).contains("shop: a failover now would lose "));
    let metrics = Api::new(&cluster).get_text(&format!("/api/v1/nodes/{node}/proxy/metrics")).unwrap();
    assert!(
        metrics.contains(r#"quorate_standby_lag_seconds{namespace="shop",persistentvolumeclaim="files"}"#),
        "{metrics}"
    );

    let before = copies_on(&cluster, node);
    wait_for_round(&cluster);
    assert_eq!(copies_on(&cluster, node), before);

    let copies = cluster.data_dir(node).join("pods/volumes/.standby");
    let _ = cluster.exec_on(node, &format!("rm -r {}", copies.display())).expect_success();
    wait_for("a new copy", WAIT_TIMEOUT, || ensure(copies_on(&cluster, node).contains("round.json"), String::new()));
    // The primary reports the new copy to the store before its next round.
    wait_for_round(&cluster);

    let sum = exec(&cluster, "web", "echo last >/files/order; busybox md5sum /files/*");
    let traffic = [primary, node].map(|host| received_bytes(&cluster, host));
    assert!(cluster.run_ok("compose failover").contains("which loses nothing"));
    assert_eq!(exec(&cluster, "web", "busybox md5sum /files/*"), sum);
    let second = wait_for_round(&cluster);
    assert_eq!([&second["primary"], &second["node"]], [node, primary]);
    for (host, before) in [primary, node].into_iter().zip(traffic) {
        let received = received_bytes(&cluster, host) - before;
        assert!(received < 15_000_000, "{host} has received {received} bytes");
    }
    wait_for("the old copy to go", WAIT_TIMEOUT, || {
        ensure(copies_on(&cluster, node).is_empty(), copies_on(&cluster, node))
    });

    exec(&cluster, "web", "busybox rm /files/*");
    // A round may find it first. Otherwise the last round of this switch does.
    assert_eq!(cluster.run("compose failover").code, Some(1));
    wait_for_problem(&cluster, &["FailoverAvailable", "has become empty"]);
    exec(&cluster, "web", "echo >/files/initialised");
    wait_for("two rounds to be left out", WAIT_TIMEOUT, || {
        let standby = standby(&cluster)?;
        ensure(standby["copy"]["lagSeconds"].as_u64() > Some(32), standby.to_string())
    });
    let _ = cluster.run_ok("compose failover --yes");
    wait_for("the files", WAIT_TIMEOUT, || {
        ensure(exec(&cluster, "web", "busybox md5sum /files/*") == sum, String::new())
    });
    let third = wait_for_round(&cluster);
    let keeper = third["node"].as_str().unwrap();

    let quota = "{apiVersion: v1, kind: ResourceQuota, metadata: {name: disk}, spec: {hard: {requests.storage: 3Gi}}}";
    cluster.apply(quota);
    cluster.apply(
        "{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: large}, \
         spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 2Gi}}}}",
    );
    cluster.run("annotate pvc large quorate.dev/standby=true").assert_error_hint_optional(1, &["exceeded quota"]);

    let pods = cluster.run_ok("get pods -n shop -o name");
    assert_eq!(deploy(""), pods);
    wait_for("the copy to go", WAIT_TIMEOUT, || {
        ensure(copies_on(&cluster, keeper).is_empty(), copies_on(&cluster, keeper))
    });
}
