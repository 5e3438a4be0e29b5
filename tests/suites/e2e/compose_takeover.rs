//! The data of a project that moves from Docker Compose to `quorate compose`, or from plain
//! manifests to `quorate compose up`.

use std::{
    collections::BTreeSet,
    fs,
    os::unix::fs::{MetadataExt as _, chown},
    path::PathBuf,
    process::Command,
};

use quorate_tests::e2e::{
    cluster::{DevCluster, N1_ENGINE, WAIT_TIMEOUT},
    output::CommandOutput,
    wait::{ensure, wait_for},
};

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/suites/e2e/compose");

/// The user of the PostgreSQL image.
const POSTGRES_UID: u32 = 999;

/// The image `shop/files`, which has no `sh`, with a `VOLUME` and files to seed a volume.
const FILES_DOCKERFILE: &str = r#"FROM guestbook/postgres:1
USER root
RUN ["busybox", "sh", "-c", "busybox mkdir /state /seed && echo seeded >/seed/file && busybox rm /bin/sh"]
RUN ["busybox", "ln", "-s", "../../usr/lib", "/seed/link"]
VOLUME /state
CMD ["sleep", "9999"]
"#;

const DATABASE_PROJECT: &str = r#"version: "3.8"
services:
  db:
    image: shop/db:latest
    volumes:
      - ./data:/var/lib/postgresql/data
    network_mode: none
    stop_signal: SIGINT
    healthcheck:
      test: [CMD, pg_isready, -h, /tmp]
      interval: 1s
  files:
    image: shop/files:1
    volumes:
      - uploads:/uploads
    network_mode: none
    stop_grace_period: 1s
volumes:
  uploads: {}
"#;

/// Each start of a container appends its host name to a file in the bind mount.
const LEDGER_PROJECT: &str = r#"version: "3.8"
services:
  ledger:
    image: guestbook/nginx:1
    restart: always
    command: [sh, -c, 'trap exit TERM; hostname >>/data/writers; sleep 9999 & wait']
    volumes: ["./data:/data"]
    network_mode: none
"#;

/// A project in the directory `my_shop`, beside a cluster of one node.
struct Shop {
    cluster: DevCluster,
    directory: PathBuf,
}

impl Shop {
    fn new(compose_file: &str) -> Self {
        let cluster = DevCluster::on_docker().with_one_host();
        let directory = cluster.directory().join("my_shop");
        fs::create_dir(&directory).unwrap();
        fs::write(directory.join("compose.yaml"), compose_file).unwrap();
        let shop = Self { cluster, directory };
        let _ = shop.shell(&format!("{FIXTURES}/images $PWD/../images.tar && docker load -i ../images.tar"));
        shop.build("shop/files:1", FILES_DOCKERFILE);
        shop
    }

    /// Runs a script in the project's directory, with the node's engine.
    #[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
    fn shell(&self, script: &str) -> String {
        let mut command = Command::new("sh");
        command.args(["-ec", script]).current_dir(&self.directory).env("DOCKER_HOST", N1_ENGINE);
        CommandOutput::capture(&mut command, b"").expect_success()
    }

    #[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
    fn build(&self, image: &str, dockerfile: &str) {
        let mut command = Command::new("docker");
        command.args(["build", "--network=none", "--tag", image, "-"]).env("DOCKER_HOST", N1_ENGINE);
        let _ = CommandOutput::capture(&mut command, dockerfile.as_bytes()).expect_success();
    }

    fn load(&self, image: &str) {
        let _ = self.shell(&format!("docker save -o ../loaded.tar {image}"));
        let _ = self.cluster.run_ok("image load loaded.tar");
    }

    /// Runs `quorate compose` on the node.
    fn compose_on_node(&self, arguments: &str) -> CommandOutput {
        let program = self.cluster.command("").get_program().to_str().unwrap().to_owned();
        self.cluster.exec_on("n1", &format!("env --chdir={} {program} compose {arguments}", self.directory.display()))
    }

    /// Runs `quorate compose` on a machine that is not a node.
    fn compose_remotely(&self, arguments: &str) -> CommandOutput {
        let mut command = self.cluster.command(&format!("compose {arguments}"));
        CommandOutput::capture(command.current_dir(&self.directory).env("DOCKER_HOST", N1_ENGINE), b"")
    }

    fn exec(&self, service: &str, words: &[&str]) -> CommandOutput {
        let mut command = self.cluster.command(&format!("exec -n my-shop deploy/{service} --"));
        CommandOutput::capture(command.args(words), b"")
    }

    fn in_files(&self, script: &str) -> String {
        self.exec("files", &["busybox", "sh", "-ec", script]).expect_success()
    }

    fn orders(&self) -> String {
        self.exec("db", &["psql", "-h", "/tmp", "-Atc", "select item from orders"]).expect_success()
    }
}

#[test]
fn docker_project_is_taken_over_updated_and_removed_with_its_data_intact() {
    let shop = Shop::new(DATABASE_PROJECT);
    let build_database = |version: u8| {
        // Connections through the socket need no password.
        let start = "initdb --no-sync --auth=trust || true; exec postgres -k /tmp -c jit=off -c shared_buffers=16MB";
        let dockerfile = format!("FROM guestbook/postgres:1\nENV VERSION={version}\nCMD {start}\n");
        shop.build("shop/db:latest", &dockerfile);
        shop.load("shop/db:latest");
    };
    build_database(1);
    shop.load("shop/files:1");
    let data = shop.directory.join("data");
    fs::create_dir(&data).unwrap();
    chown(&data, Some(POSTGRES_UID), Some(POSTGRES_UID)).unwrap();

    let _ = shop.shell("docker-compose up -d");
    wait_for("PostgreSQL under Docker", WAIT_TIMEOUT, || {
        let status = shop.shell("docker inspect --format '{{.State.Health.Status}}' my_shop_db_1");
        ensure(status == "healthy\n", &status)
    });
    let _ = shop.shell(
        r#"docker exec my_shop_db_1 psql -h /tmp -c "create table orders as select 'tea' as item"
        docker exec my_shop_files_1 busybox sh -ec 'echo photo >/uploads/a; echo anonymous >/state/b
            busybox chown -R 33:44 /uploads; busybox chmod 750 /uploads; busybox ln -s ../../shared /uploads/link'"#,
    );

    shop.compose_on_node("up").assert_error(1, &["without the data in Docker's volumes", "--import-volumes"]);
    shop.compose_on_node("--dry-run up").assert_error(1, &["without the data in Docker's volumes"]);
    let mut apply = shop.cluster.command("apply -f compose.yaml");
    let applied = CommandOutput::capture(apply.current_dir(&shop.directory).env("DOCKER_HOST", N1_ENGINE), b"");
    applied.assert_error(1, &["without the data in Docker's volumes: my_shop_uploads"]);
    let refused = shop.compose_on_node("up --no-import-volumes");
    assert_eq!(refused.code, Some(1), "{refused}");
    assert!(refused.stderr.contains("/data is in use by Docker: my_shop_db_1"), "{refused}");
    let refused = shop.compose_on_node("up --import-volumes files");
    assert_eq!(refused.code, Some(1), "{refused}");
    assert!(refused.stderr.contains("is in use by Docker: my_shop_files_1"), "{refused}");

    let _ = shop.shell("docker-compose stop");
    let imported = shop.compose_on_node("up --import-volumes");
    assert!(imported.stderr.contains("Copying Docker's volume my_shop_uploads into volume uploads"), "{imported}");
    let _ = imported.expect_success();
    assert_eq!(shop.orders(), "tea\n");
    let files = "cat /uploads/a /state/b; busybox stat -c '%u:%g %a' /uploads";
    assert_eq!(shop.in_files(files), "photo\nanonymous\n33:44 750\n");

    // A repeated import leaves the newer data alone, and an update keeps the database.
    let _ = shop.in_files("echo edited >/uploads/a");
    build_database(2);
    let _ = shop.compose_on_node("pull").expect_success();
    let _ = shop.compose_on_node("up --import-volumes").expect_success();
    assert_eq!(shop.exec("db", &["sh", "-c", "echo $VERSION"]).expect_success(), "2\n");
    assert_eq!(shop.orders(), "tea\n");
    assert_eq!(shop.in_files("cat /uploads/a"), "edited\n");

    let _ = shop.compose_on_node("down -v").expect_success();
    assert_eq!(shop.cluster.run_ok("get pvc -n my-shop -o name"), "");
    assert_eq!(fs::metadata(data.join("PG_VERSION")).unwrap().uid(), POSTGRES_UID);
    let original = shop.shell("docker run --rm --network=none -v my_shop_uploads:/uploads shop/files:1 cat /uploads/a");
    assert_eq!(original, "photo\n");
    assert_eq!(shop.shell("docker ps --all --quiet --filter name=quorate-import"), "");
}

#[test]
fn stopped_docker_container_does_not_return_after_a_reboot() {
    let shop = Shop::new(LEDGER_PROJECT);
    shop.load("guestbook/nginx:1");
    let _ = shop.shell(
        "docker-compose up -d; docker-compose stop
        docker run -d --name bystander --restart=always --network=none guestbook/nginx:1 sleep 9999
        docker stop -t 0 bystander
        : >data/writers",
    );
    let state = |container: &str| {
        let format = "'{{.HostConfig.RestartPolicy.Name}} {{.State.Status}}'";
        shop.shell(&format!("docker inspect --format {format} {container}"))
    };
    let wait_for_writers = |count: usize| {
        wait_for("the service to start", WAIT_TIMEOUT, || {
            let writers = fs::read_to_string(shop.directory.join("data/writers")).unwrap();
            ensure(writers.lines().count() >= count, &writers).map(|()| writers)
        })
    };

    let output = shop.compose_on_node("up --import-volumes");
    let notice = "Turned off the restart policy of Docker's stopped container my_shop_ledger_1";
    assert!(output.stderr.contains(notice), "{output}");
    assert!(output.stderr.contains("`docker update --restart=always my_shop_ledger_1`"), "{output}");
    let _ = output.expect_success();
    assert_eq!([state("my_shop_ledger_1"), state("bystander")], ["no exited\n", "always exited\n"]);
    wait_for_writers(1);

    // The bystander shows that the engine has restarted the containers that still have the policy.
    let _ = shop.cluster.run_ok("dev kill n1");
    let _ = shop.cluster.run_ok("dev start n1");
    wait_for("Docker to restart the bystander", WAIT_TIMEOUT, || {
        let found = state("bystander");
        ensure(found == "always running\n", found)
    });
    let writers = wait_for_writers(2);
    assert_eq!(writers.lines().collect::<BTreeSet<_>>(), BTreeSet::from(["ledger"]));
    assert_eq!(state("my_shop_ledger_1"), "no exited\n");

    // The node keeps checking, because a user can still start the container.
    let _ = shop.shell("docker start my_shop_ledger_1");
    wait_for("the node to report the second writer", WAIT_TIMEOUT * 2, || {
        let problems = shop.cluster.run("problems");
        ensure(problems.stdout.contains("Docker's container my_shop_ledger_1 can write to"), problems.to_string())
    });
}

#[test]
fn claims_are_filled_from_a_container_an_image_and_a_local_directory() {
    let service = "services:\n  files:\n    image: shop/files:1\n    pull_policy: never\n    stop_grace_period: 1s\n";
    let shop = Shop::new(service);
    shop.load("shop/files:1");

    // As under release 0.2, the service is a Job, and the image's `VOLUME` is in its container.
    let job = format!("{service}    restart: on-failure\n    deploy: {{mode: replicated-job}}\n");
    fs::write(shop.directory.join("compose.yaml"), job).unwrap();
    let manifests = shop.compose_remotely("convert").expect_success();
    shop.cluster.apply(&manifests);
    wait_for("the file in the Job's container", WAIT_TIMEOUT, || {
        let script = "echo kept >/state/file; busybox chown 70:70 /state/file\n";
        let output = shop.cluster.run_with_stdin("exec -i -n my-shop job/files -- busybox sh -e", script);
        ensure(output.code == Some(0), &output.stderr)
    });

    for command in ["stop", "kill", "restart"] {
        let refused = shop.compose_remotely(command);
        assert_eq!(refused.code, Some(1), "{refused}");
        assert!(refused.stderr.contains("the data in /state is only in its container"), "{refused}");
    }

    let mounts = "    volumes: ['seed:/seed', './local:/local']\nvolumes: {seed: {}}\n";
    fs::write(shop.directory.join("compose.yaml"), format!("{service}{mounts}")).unwrap();
    let _ =
        shop.shell("mkdir local; head -c 3000000 /dev/urandom >local/big; ln local/big local/link; chown -R 12 local");
    let _ = shop.compose_remotely("up").expect_success();
    let _ = shop.compose_remotely("restart").expect_success();
    assert_eq!(shop.in_files("cat /state/file /seed/file"), "kept\nseeded\n");
    assert_eq!(shop.cluster.run_ok("get jobs -n my-shop -o name"), "");
    assert_eq!(shop.in_files("busybox stat -c '%u %h' /state/file /local/big"), "70 1\n12 2\n");
    assert_eq!(shop.in_files("busybox readlink /seed/link"), "../../usr/lib\n");
    assert_eq!(shop.in_files("busybox md5sum </local/big"), shop.shell("md5sum <local/big"));

    let refused = shop.compose_remotely("up --scale files=2");
    assert!(refused.stderr.contains("would write to the same anonymous volume /state"), "{refused}");

    // The directory follows its source, and only the anonymous volume is renewed.
    let _ = shop.shell("echo late >local/late");
    let _ = shop.in_files("echo changed >/seed/file");
    let _ = shop.compose_remotely("up --renew-anon-volumes").expect_success();
    assert_eq!(shop.in_files("ls /state; ls /local; cat /seed/file"), "big\nlate\nlink\nchanged\n");

    // A fill that began and did not end starts again on an empty claim.
    let _ = shop.compose_remotely("down").expect_success();
    let _ = shop.cluster.run_ok("annotate pvc seed -n my-shop quorate.dev/compose-populated-");
    let _ = shop.compose_remotely("up").expect_success();
    assert_eq!(shop.in_files("cat /seed/file"), "seeded\n");
    assert!(!shop.cluster.run_ok("get pods -n my-shop -o name").contains("volume-copy"));
}
