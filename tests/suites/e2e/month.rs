//! A month's chores with a Compose project, using only commands from the guides. None of them needs Kubernetes.

use std::{cell::RefCell, collections::BTreeSet, fs, time::Duration};

use quorate_tests::e2e::{
    cluster::{DevCluster, HOSTS},
    output::CommandOutput,
    wait::{ensure, sleep_for, wait_for},
};

/// It includes the minute between two runs of the job.
const TIMEOUT: Duration = Duration::from_secs(240);

const KUBERNETES_NOUNS: [&str; 8] =
    ["pod", "pods", "claim", "claims", "pvc", "persistentvolumeclaim", "configmap", "configmaps"];

/// Someone who knows only Compose, at a laptop.
struct Owner<'a> {
    cluster: &'a DevCluster,
    /// The printed lines that have one of the [`KUBERNETES_NOUNS`].
    foreign_lines: RefCell<BTreeSet<String>>,
}

impl Owner<'_> {
    /// Runs a command. `last` is a further argument, which may have spaces.
    fn run(&self, arguments: &str, last: Option<&str>) -> CommandOutput {
        let output = CommandOutput::capture(self.cluster.command(arguments).args(last), b"");
        println!("$ quorate {arguments}\n{}{}", output.stderr, output.stdout);
        for line in output.stdout.lines().chain(output.stderr.lines()) {
            let mut words = line.split(|letter: char| !letter.is_alphabetic());
            if words.any(|word| KUBERNETES_NOUNS.contains(&word.to_lowercase().as_str())) {
                self.foreign_lines.borrow_mut().insert(format!("{arguments}: {line}"));
            }
        }
        output
    }

    fn succeed(&self, arguments: &str) -> String {
        self.run(arguments, None).expect_success()
    }

    fn wait_for_text(&self, arguments: &str, text: &str) -> String {
        wait_for(&format!("`{text}` from `{arguments}`"), TIMEOUT, || {
            sleep_for(Duration::from_secs(2));
            let output = self.run(arguments, None);
            ensure(output.stdout.contains(text), output.to_string()).map(|()| output.stdout)
        })
    }

    fn query(&self, statement: &str) -> String {
        wait_for("the database", TIMEOUT, || {
            sleep_for(Duration::from_secs(1));
            let output = self.run("compose exec -T web psql -Atc", Some(statement));
            ensure(output.code == Some(0), output.to_string()).map(|()| output.stdout)
        })
    }

    fn write(&self, file: &str, text: &str) {
        fs::write(self.cluster.directory().join(file), text).unwrap();
    }

    /// Returns the node that has the project's data.
    fn data_node(&self) -> &'static str {
        let node = self.succeed("compose ps db --format {{.Node}}");
        HOSTS.into_iter().find(|host| *host == node.trim()).unwrap()
    }
}

#[test]
fn month_of_chores_needs_no_kubernetes() {
    let cluster = DevCluster::on_native().with_three_hosts();
    cluster.load_guestbook_images();
    let owner = Owner { cluster: &cluster, foreign_lines: RefCell::default() };
    deploy_with_job(&owner);
    change_password(&owner);
    fetch_from_backup(&owner);
    reboot_each_machine(&owner);
    replace_lost_machine(&owner);
    assert_eq!(owner.foreign_lines.into_inner(), BTreeSet::new());
}

fn deploy_with_job(owner: &Owner<'_>) {
    owner.write("compose.yaml", include_str!("month/compose.yaml"));
    owner.write(".env", "DB_PASSWORD=first\n");
    let deployed = owner.succeed("compose up");
    assert!(
        deployed.contains("report: scheduled (created)\n") && deployed.contains("web: ready (created)\n"),
        "{deployed}"
    );

    // The table does not exist yet.
    owner.wait_for_text("problems", "service/report in shop: JobFailed");
    assert!(owner.succeed("compose ps").contains("failed with code 1"));
    owner.query("create table orders as select 'tea'::text as item");
    owner.wait_for_text("compose logs report", "  | tea\n");
    owner.wait_for_text("problems", "No problems found");
}

fn change_password(owner: &Owner<'_>) {
    owner.query("alter role postgres password 'second'");
    owner.write(".env", "DB_PASSWORD=second\n");
    assert!(owner.succeed("compose up").contains("web: ready (updated)\n"));
    assert_eq!(owner.query("select item from orders"), "tea\n");
}

fn fetch_from_backup(owner: &Owner<'_>) {
    let directory = owner.cluster.directory();
    let _ = owner
        .run("compose exec -T web sh -c", Some("busybox mkdir -p /uploads/a/b; echo photo >/uploads/a/b/logo"))
        .expect_success();
    fs::create_dir(directory.join("target")).unwrap();
    let setup = format!(
        "backup setup {}/target --recovery-file recovery.json --allow-same-file-system --at",
        directory.display()
    );
    assert!(owner.run(&setup, Some("03:00 Europe/Berlin")).expect_success().contains("at 03:00 Europe/Berlin"));
    assert!(owner.succeed("backup schedule --every 6h").contains("every 6h, keep 7, 7 daily"));
    owner.succeed("compose backup");
    owner.succeed("compose exec -T web busybox rm -r /uploads/a");

    assert!(owner.succeed("compose backup ls").contains("manual"));
    assert!(owner.succeed("compose backup ls db_data").contains("PG_VERSION"));
    owner.succeed("compose backup get uploads/a/b/logo");
    owner.succeed("compose backup get web:/uploads/a copy");
    for copy in ["logo", "copy/b/logo"] {
        assert_eq!(fs::read_to_string(directory.join(copy)).unwrap(), "photo\n");
    }
    owner.run("compose backup get uploads/a/b/logo", None).assert_error(1, &["already exists"]);
    owner.run("compose backup get uploads/missing", None).assert_error(1, &["has no `uploads/missing`"]);
    owner.succeed("compose cp logo web:/uploads/");
}

fn reboot_each_machine(owner: &Owner<'_>) {
    for host in HOSTS {
        owner.wait_for_text("status", "the loss of any one of the 3 voters");
        let _ = owner.cluster.run_ok(&format!("dev kill --power {host}"));
        let _ = owner.cluster.run_ok(&format!("dev start {host}"));
        assert_eq!(owner.query("select item from orders"), "tea\n");
    }
    owner.wait_for_text("status", "the loss of any one of the 3 voters");
}

fn replace_lost_machine(owner: &Owner<'_>) {
    let lost = owner.data_node();
    let other = HOSTS.into_iter().find(|host| *host != lost).unwrap();
    let _ = owner.cluster.run_ok(&format!("dev kill --power {lost}"));
    owner.wait_for_text("problems", "restore --node NODE");
    let listed = owner.succeed("compose ps db");
    assert!(listed.contains("0/1") && !listed.contains("1/1"), "{listed}");

    owner.succeed(&format!("compose restore --node {other} --yes"));
    assert_eq!(owner.query("select item from orders"), "tea\n");
    owner.succeed(&format!("delete node {lost}"));
    // A new machine takes the place and the name of the lost one.
    let _ = owner.cluster.run_ok(&format!("dev start --no-daemon {lost}"));
    let data = owner.cluster.data_dir(lost).display().to_string();
    let _ = owner.cluster.exec_on(lost, &format!("find {data} -mindepth 1 -delete")).expect_success();
    let _ = owner.cluster.run_ok("dev up");
    owner.wait_for_text("status", "the loss of any one of the 3 voters");
    owner.succeed("compose down");
}
