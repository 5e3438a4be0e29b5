//! Random commands and edits, run by Docker Compose and by `quorate compose` on two copies of one project.
//!
//! After each step, every service that runs under Docker writes a file to each of its mounts and to its container.
//! `SEED` and `STEPS` in the environment override a test's own.
//!
//! Invariant: a service that runs under Docker runs under Quorate too, and sees every file that it sees there.

mod files;
mod steps;

use std::{collections::BTreeSet, env, path::Path};

use quorate_tests::e2e::{
    cluster::DevCluster,
    compose::ProjectDirectory,
    output::CommandOutput,
    wait::{format_elapsed, now},
};

use self::{
    files::FILE_NAMES,
    steps::{Action, Step},
};

/// Debian 13's version 2, which `tools/unpack-debian-13` puts here. Debian 12 has only version 1.
const DOCKER_COMPOSE: &str = "/usr/local/lib/quorate-tests/compose/docker-compose";

/// The name of Docker's copy. Under the same name, Quorate would treat Docker's volumes as those of a takeover.
const REFERENCE: &str = "reference";

#[test]
fn files_that_survive_in_docker_compose_survive_here() {
    let cluster = DevCluster::on_docker().with_one_host();
    compare(&cluster, "n1", number_from_env("SEED", 1), number_from_env("STEPS", 12));
}

#[test]
fn long_files_survive_on_a_native_node() {
    let cluster = DevCluster::without_hosts();
    let _ = cluster.run_ok("dev up --nodes 2 --runtime native,docker");
    // n2 only supplies the engine of the reference.
    let _ = cluster.run_ok("cordon n2");
    compare(&cluster, "n2", number_from_env("SEED", 2), number_from_env("STEPS", 60));
}

fn number_from_env(name: &str, default: usize) -> usize {
    let Ok(text) = env::var(name) else { return default };
    text.parse().unwrap_or_else(|error| panic!("{name}={text} must be a whole number: {error}"))
}

/// Runs `count` steps with Quorate on n1, and with Docker Compose on `docker_host`. A failed test shows what it prints.
fn compare(cluster: &DevCluster, docker_host: &str, seed: usize, count: usize) {
    assert!(Path::new(DOCKER_COMPOSE).is_file(), "{DOCKER_COMPOSE} is missing; run `make test-services`");
    cluster.load_images();
    let reference = ProjectDirectory::create(cluster, docker_host, REFERENCE);
    let subject = ProjectDirectory::create(cluster, "n1", "subject");
    println!("to reproduce: SEED={seed} STEPS={count}");

    let started = now();
    let mut survivors = 0;
    for (number, step) in steps::generate(seed as u64, count).iter().enumerate() {
        println!("[{}] step {number}: {step}", format_elapsed(started));
        for (name, file) in FILE_NAMES.into_iter().zip(&step.files) {
            reference.write(name, &file.to_yaml());
            subject.write(name, &file.to_yaml());
        }
        run_on_both(&reference, &subject, step);
        for service in docker_services(&reference, "") {
            survivors += write_and_compare(&reference, &subject, &service, number, step);
        }
    }
    println!("{count} steps in {}; a file of an earlier step was found {survivors} times", format_elapsed(started));
    assert!(survivors > 0, "no file survived a step under Docker, so nothing was compared; choose another seed");
}

fn run_on_both(reference: &ProjectDirectory<'_>, subject: &ProjectDirectory<'_>, step: &Step) {
    // Quorate deliberately prunes a service that was removed from its file, where Docker leaves an orphan.
    if matches!(step.action, Action::Up | Action::Down | Action::DownWithVolumes) {
        for service in docker_services(reference, "--all").iter().filter(|service| step.has_dropped(service)) {
            let _ = reference.shell(&format!("docker rm --force {REFERENCE}-{service}-1"));
        }
    }

    // Both refuse to start a service that has no container, though not in exactly the same cases.
    let arguments = step.arguments();
    let is_start = step.action == Action::Start;
    let docker = CommandOutput::capture(reference.command(DOCKER_COMPOSE).args(arguments.split(' ')), b"");
    assert!(docker.code == Some(0) || is_start && docker.stderr.contains("no container"), "{docker}");
    let quorate = subject.compose(&arguments);
    for line in quorate.stdout.lines().chain(quorate.stderr.lines()) {
        println!("    {line}");
    }
    let has_nothing_to_start = is_start && quorate.stderr.contains("has not been created");
    assert!(quorate.code == Some(0) || has_nothing_to_start, "{quorate}\n{}", step.describe_files());
}

/// Returns the services of the containers that `docker ps` lists with `flags`.
fn docker_services(reference: &ProjectDirectory<'_>, flags: &str) -> BTreeSet<String> {
    let filter = format!("--filter label=com.docker.compose.project={REFERENCE}");
    let format = r#"--format '{{.Label "com.docker.compose.service"}}'"#;
    reference.shell(&format!("docker ps {flags} {filter} {format}")).lines().map(str::to_owned).collect()
}

/// Lets a service write and read its files on both sides. Returns the number of those from earlier steps.
fn write_and_compare(
    reference: &ProjectDirectory<'_>,
    subject: &ProjectDirectory<'_>,
    service: &str,
    number: usize,
    step: &Step,
) -> usize {
    let script = format!(
        "for directory in /tmp /mnt/*; do
          test -d $directory || continue
          echo {service} wrote to $directory >$directory/step-{number}-{service}
          grep -H . $directory/step-*
        done"
    );
    let container = format!("{REFERENCE}-{service}-1");
    let words = ["exec", container.as_str(), "sh", "-ec", script.as_str()];
    let expected = CommandOutput::capture(reference.command("docker").args(words), b"").expect_success();
    let found = subject.exec(service, &script);
    assert_eq!(found.code, Some(0), "{service} runs only under Docker\n{found}\n{}", step.describe_files());

    let present: BTreeSet<&str> = found.stdout.lines().collect();
    let lost: Vec<&str> = expected.lines().filter(|line| !present.contains(line)).collect();
    assert!(lost.is_empty(), "after step {number}, {service} lacks {lost:#?}\n{}", step.describe_files());
    let current = format!("/step-{number}-");
    expected.lines().filter(|line| !line.contains(&current)).count()
}
