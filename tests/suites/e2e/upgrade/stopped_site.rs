//! A site that an earlier release has written, and its backups, opened by this build.

use std::{
    collections::BTreeMap,
    env, fs,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use quorate_proto::version::Version;
use quorate_tests::{
    e2e::{
        cluster::{DevCluster, HOSTS, WAIT_TIMEOUT},
        images,
        output::CommandOutput,
        process,
        wait::{ensure, wait_for},
    },
    file_search::SECRET,
};
use serde_json::Value;
use tempfile::TempDir;

use super::{assert_cli_works, assert_secret_is_readable, assert_service_is_reachable, binaries, deploy_workloads};
use crate::service_host::Machine;

/// The first release with Compose projects, users and encrypted backups.
const PROJECTS: Version = Version::new(0, 2, 0);
/// The first release with volume and site backups, and with the native runtime.
const SITE_BACKUPS: Version = Version::new(0, 3, 0);
/// The first release with volumes in place.
const VOLUMES_IN_PLACE: Version = Version::new(0, 4, 0);
/// The first release that records the deployments of a project.
const PROJECT_HISTORY: Version = Version::new(0, 5, 0);

/// The kinds whose objects a user has written, or that describe a user's data.
const KINDS: &str = "configmaps,secrets,services,deployments,daemonsets,statefulsets,jobs,cronjobs,pvc,pv";

/// A site, and the release that has written it.
struct Site {
    cluster: DevCluster,
    release: Version,
    /// The parent of the project's directory. A restore works at the root of that file system, which only
    /// this test's sandbox may see.
    projects: TempDir,
}

#[test]
#[ignore = "needs an earlier release: make test-upgrade OLD=path/to/quorate"]
fn site_and_its_backups_open_with_everything_in_place() {
    let [old, new] = binaries();
    let mut site = Site::write(&old);
    site.back_up();
    let (containers, objects) = (site.containers(), site.objects());

    for host in HOSTS {
        process::terminate_or_kill(site.cluster.daemon_pid(host), Duration::from_secs(5));
    }
    site.cluster.use_binary(&new);
    let _ = site.cluster.run_ok("dev up");
    site.cluster.wait_for_voters();
    site.cluster.settle();

    assert_eq!(site.containers(), containers);
    let objects_after = site.objects();
    for (name, before) in &objects {
        assert_eq!(objects_after.get(name), Some(before), "{name}");
    }
    for number in 1..=HOSTS.len() {
        assert_cli_works(&site.cluster, number, &format!("opened-{number}"));
    }
    assert_secret_is_readable(&site.cluster);
    assert_service_is_reachable(&site.cluster);
    wait_for("the Secret's clear text to be erased", WAIT_TIMEOUT, || {
        let files: Vec<_> = HOSTS.iter().flat_map(|host| SECRET.files_in(&site.cluster.data_dir(host))).collect();
        ensure(files.is_empty(), format!("{files:?}"))
    });
    if site.release >= PROJECTS {
        site.assert_user_has_access();
        site.assert_project_can_be_updated();
    }
    if site.release >= SITE_BACKUPS {
        site.assert_volume_restores();
    }

    let _ = site.cluster.run_ok("dev down");
    site.assert_file_restores();
    if site.release >= SITE_BACKUPS {
        site.assert_site_restores();
    }
}

impl Site {
    /// Creates three nodes with `binary`, and gives them whatever that release can store.
    fn write(binary: &Path) -> Self {
        let mut cluster = DevCluster::on_docker();
        cluster.use_binary(binary);
        let version = cluster.run_ok("--version");
        let release = Version::parse(version.trim().trim_start_matches("quorate ")).unwrap();
        if release >= SITE_BACKUPS {
            let _ = cluster.run_ok("dev up --nodes 3 --runtime docker,docker,native");
        }
        cluster.create_hosts();
        // Only an image that the cluster was given is in its backups.
        let archive = images::hello(&cluster.directory().join("images"));
        let _ = cluster.run_ok(&format!("image load {}", archive.display()));
        deploy_workloads(&cluster);
        // Release 0.1 stores Secrets in clear text, which shows that the search can find them.
        let has_clear_text = !SECRET.files_in(&cluster.data_dir("n1")).is_empty();
        assert_eq!(has_clear_text, release < PROJECTS);

        let site = Self { cluster, release, projects: tempfile::tempdir_in("/var/lib").unwrap() };
        if release >= PROJECTS {
            site.deploy_project();
            let context = site.cluster.run_ok("user add ada --role view -n shop -o context");
            fs::create_dir_all(site.path("ada/quorate")).unwrap();
            quorate_fs::atomic_file::write_durable(&site.path("ada/quorate/config.toml"), context.as_bytes()).unwrap();
        }
        site.cluster.settle();
        site
    }

    fn path(&self, name: &str) -> PathBuf {
        self.cluster.directory().join(name)
    }

    fn project_path(&self, name: &str) -> PathBuf {
        self.projects.path().join("shop").join(name)
    }

    /// Returns the project's files with data, as its container sees them.
    fn data_files(&self) -> &'static str {
        if self.release >= VOLUMES_IN_PLACE { "/orders/file /uploads/file" } else { "/orders/file" }
    }

    fn write_project_file(&self, greeting: &str) {
        let bind_mount = if self.release >= VOLUMES_IN_PLACE { ", './uploads:/uploads'" } else { "" };
        let text = format!(
            "services:
  app:
    image: shop/hello:1
    command: [sleep, '100000']
    stop_grace_period: 1s
    environment: {{GREETING: {greeting}, PASSWORD: '${{PASSWORD}}'}}
    volumes: ['orders:/orders'{bind_mount}]
volumes:
  orders:
"
        );
        fs::write(self.project_path("compose.yaml"), text).unwrap();
    }

    fn deploy_project(&self) {
        fs::create_dir(self.project_path("")).unwrap();
        fs::write(self.project_path(".env"), "PASSWORD=sesame\n").unwrap();
        self.write_project_file("hello");
        self.compose("up -d");
        self.in_project(&format!("echo kept | tee {}", self.data_files()));
    }

    /// Runs a Compose command on n1, where a bind mount stays in place.
    fn compose(&self, arguments: &str) -> String {
        let program = self.cluster.command("").get_program().to_string_lossy().into_owned();
        let file = self.project_path("compose.yaml");
        self.cluster.exec_on("n1", &format!("{program} compose -f {} {arguments}", file.display())).expect_success()
    }

    /// Runs a script in the project's container, once there is one.
    fn in_project(&self, script: &str) -> String {
        wait_for("the project's container", WAIT_TIMEOUT, || {
            let output = self.cluster.run_with_stdin("exec -i -n shop deploy/app -- sh -e", &format!("{script}\n"));
            ensure(output.code == Some(0), output.to_string()).map(|()| output.stdout)
        })
    }

    fn assert_project_has_its_data(&self) {
        for file in self.data_files().split(' ') {
            assert_eq!(self.in_project(&format!("cat {file}")), "kept\n", "{file}");
        }
        assert_eq!(self.in_project("echo $PASSWORD"), "sesame\n");
    }

    /// Makes every kind of backup that the release has.
    #[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
    fn back_up(&self) {
        fs::write(self.path("password"), "correct horse\n").unwrap();
        let _ = self.cluster.run_ok("backup save site.backup");
        if env::var_os("UPDATE").is_some() {
            self.record_golden_backup();
        }
        if self.release >= PROJECTS {
            let _ = self.cluster.run_ok("backup save site.backup.age --passphrase-file password");
        }
        if self.release < SITE_BACKUPS {
            return;
        }
        let target = self.path("target");
        fs::create_dir(&target).unwrap();
        let _ = self.cluster.run_ok(&format!("volume target set {} --password-file password", target.display()));
        let _ = self.cluster.run_ok("site backup");
        let _ = self.cluster.run_ok("volume backup orders -n shop");
        // The rebuild must read only what the earlier release has written.
        let mut copy = Command::new("cp");
        let _ = CommandOutput::capture(copy.arg("-a").arg(&target).arg(self.path("copy")), b"").expect_success();
    }

    /// Keeps the release's backup for `process::released_backups`, unless one is kept already.
    #[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
    fn record_golden_backup(&self) {
        let version = self.release.to_string();
        let (series, _patch) = version.rsplit_once('.').unwrap();
        let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("golden").join(series);
        fs::create_dir_all(&directory).unwrap();
        let golden = directory.join("site.backup.gz");
        if !golden.exists() {
            let compressed = Command::new("gzip").arg("-9nc").arg(self.path("site.backup")).output().unwrap();
            assert!(compressed.status.success(), "{compressed:?}");
            fs::write(golden, compressed.stdout).unwrap();
        }
    }

    /// Returns the ID and the number of restarts of each container of each pod.
    fn containers(&self) -> BTreeMap<String, Value> {
        let list = self.cluster.json("get pods -A").unwrap();
        let mut containers = BTreeMap::new();
        for pod in list["items"].as_array().unwrap() {
            let status = &pod["status"]["containerStatuses"][0];
            let facts = serde_json::json!([status["containerID"], status["restartCount"], pod["status"]["phase"]]);
            containers.insert(pod["metadata"]["name"].as_str().unwrap().to_owned(), facts);
        }
        assert!(containers.len() >= 8, "{containers:#?}");
        containers
    }

    /// Returns the UID and the contents of each object of [`KINDS`].
    fn objects(&self) -> BTreeMap<String, Value> {
        contents_by_name(&self.cluster.json(&format!("get {KINDS} -A")).unwrap())
    }

    fn assert_user_has_access(&self) {
        let mut command = self.cluster.command("get deployments -n shop -o name");
        let listed = CommandOutput::capture(command.env("XDG_CONFIG_HOME", self.path("ada")), b"").expect_success();
        assert_eq!(listed, "deployment.apps/app\n");
    }

    fn assert_project_can_be_updated(&self) {
        self.assert_project_has_its_data();
        assert!(self.compose("ps").contains("app"));
        self.write_project_file("welcome");
        self.compose("up -d --wait");
        assert_eq!(self.in_project("echo $GREETING"), "welcome\n");
        self.assert_project_has_its_data();
        if self.release >= PROJECT_HISTORY {
            self.compose("rollback");
            assert_eq!(self.in_project("echo $GREETING"), "hello\n");
            self.assert_project_has_its_data();
        }
    }

    fn assert_volume_restores(&self) {
        self.in_project("echo damaged > /orders/file");
        let _ = self.cluster.run_ok("volume restore orders -n shop --yes");
        self.assert_project_has_its_data();
    }

    /// Restores each backup file to a new node, which must serve the objects of the site.
    fn assert_file_restores(&self) {
        let mut files = vec!["site.backup".to_owned()];
        if self.release >= PROJECTS {
            files.push(format!("site.backup.age --passphrase-file {}", self.path("password").display()));
        }
        for file in files {
            let arguments = format!("{}/{file}", self.cluster.directory().display());
            let restored = quorate_tests::released_site::restore(&arguments);
            quorate_tests::released_site::assert_complete(&restored, self.release);
        }
    }

    fn assert_site_restores(&self) {
        let uploads = self.project_path("uploads");
        if self.release >= VOLUMES_IN_PLACE {
            fs::remove_dir_all(&uploads).unwrap();
        }
        self.cluster.create_hosts();
        let [first, others @ ..] = HOSTS.map(|name| Machine::new(&self.cluster, name));
        let (target, password) = (self.path("copy"), self.path("password"));
        let restore = format!("quorate restore site {} --password-file {}", target.display(), password.display());
        let restore = format!("{restore} --nodes 3 {}", first.flags);
        first.succeed(&format!("{restore} --no-wait"));
        for machine in others {
            let token = first.succeed("quorate token create --uses 1");
            machine.succeed(&format!("quorate join --service {} {}", token.trim(), machine.flags));
        }
        let restored = first.succeed(&format!("{restore} --timeout 5m"));
        assert!(restored.contains("The site is restored."), "{restored}");

        let expected = "kept\n".repeat(self.data_files().split(' ').count());
        for (command, expected) in [
            (format!("exec -n shop deploy/app -- cat {}", self.data_files()), expected.as_str()),
            ("exec db-0 -- cat /data/starts".to_owned(), "db-0\ndb-0\n"),
            (format!("get secret {} -o 'jsonpath={{.data.password}}'", SECRET.name), SECRET.base64),
        ] {
            wait_for("the restored data", WAIT_TIMEOUT * 2, || {
                let output = first.run(&format!("quorate {command}"));
                ensure(output.stdout == expected, output.to_string())
            });
        }
    }
}

fn contents_by_name(list: &Value) -> BTreeMap<String, Value> {
    let mut objects = BTreeMap::new();
    for object in list["items"].as_array().unwrap() {
        let metadata = &object["metadata"];
        let name = format!("{}/{}/{}", object["kind"], metadata["namespace"], metadata["name"]);
        objects.insert(name, serde_json::json!([metadata["uid"], object["spec"], object["data"]]));
    }
    objects
}
