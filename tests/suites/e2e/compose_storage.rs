//! Bind mounts of `quorate compose`, with `up` run on one node, on another, and outside the cluster.

use std::fs;

use quorate_tests::e2e::{cluster::DevCluster, output::CommandOutput};

/// Writes the file of a project with one service, and returns the start of its commands.
fn project(cluster: &DevCluster, name: &str, mounts: &str) -> String {
    let directory = cluster.directory().join(name);
    fs::create_dir_all(&directory).unwrap();
    let text =
        format!("services: {{app: {{image: 'shop/hello:1', init: true, volumes: [{mounts}]}}}}\nvolumes: {{x: }}");
    fs::write(directory.join("compose.yaml"), text).unwrap();
    format!("compose -f {}/compose.yaml", directory.display())
}

fn run_on(cluster: &DevCluster, host: &str, arguments: &str) -> CommandOutput {
    let program = cluster.command("").get_program().to_string_lossy().into_owned();
    cluster.exec_on(host, &format!("{program} {arguments}"))
}

fn inside(cluster: &DevCluster, project: &str, script: &str) -> String {
    let output = cluster.run_with_stdin(&format!("exec -i -n {project} deploy/app -- sh"), &format!("{script}\n"));
    output.expect_success()
}

#[test]
fn mounts_stay_with_their_data_whichever_machine_runs_up() {
    let cluster = DevCluster::up();
    cluster.load_images();

    // Each host has its own /run.
    let on_node = project(&cluster, "local", "'/run/media:/media', './data:/data', 'x:/x'");
    let _ = cluster.exec_on("n2", "mkdir -p /run/media/found").expect_success();
    let refusal = cluster.run(&format!("{on_node} up"));
    assert!(refusal.code == Some(1) && refusal.stderr.contains("/run/media is a path of a node"), "{refusal}");
    let output = run_on(&cluster, "n2", &format!("{on_node} up")).expect_success();
    assert!(output.contains("volume x on node n2; cannot fail over"), "{output}");
    let claims = ["bind--run-media", "bind-data", "compose-home", "x"];
    let claims = claims.map(|claim| format!("persistentvolumeclaim/{claim}\n"));
    assert_eq!(cluster.run_ok("get pvc -n local -o name"), claims.concat());
    assert_eq!(inside(&cluster, "local", "echo kept > /data/file; echo gone > /x/file; ls /media"), "found\n");

    let _ = cluster.run_ok(&format!("{on_node} down"));
    let refusal = cluster.run(&format!("apply -f {}/local/compose.yaml", cluster.directory().display()));
    assert!(refusal.code == Some(1) && refusal.stderr.contains("no longer see the data of `./data`"), "{refusal}");
    let output = run_on(&cluster, "n1", &format!("{on_node} up"));
    assert!(output.stderr.contains("/run/media remains on node n2"), "{output}");
    assert_eq!(inside(&cluster, "local", "ls /media; cat /x/file"), "found\ngone\n");
    let _ = cluster.run_ok(&format!("{on_node} down -v"));
    assert_eq!(cluster.run_ok("get pvc -n local -o name"), "");
    assert_eq!(fs::read_to_string(cluster.directory().join("local/data/file")).unwrap(), "kept\n");
    let _ = cluster.run_ok(&format!("{on_node} up"));
    assert_eq!(inside(&cluster, "local", "ls /media; cat /data/file; ls /x"), "found\nkept\n");

    // From another machine, the directory is a claim. Neither a local file nor `down -v` replaces it.
    let remote = project(&cluster, "remote", "'./data:/data'");
    let _ = cluster.run_ok(&format!("{remote} up"));
    inside(&cluster, "remote", "echo kept > /data/file");
    fs::create_dir_all(cluster.directory().join("remote/data")).unwrap();
    fs::write(cluster.directory().join("remote/data/readme"), "notes").unwrap();
    let output = cluster.run(&format!("{remote} down -v"));
    assert!(output.stderr.contains("kept the volumes bind-data, which hold the data of bind mounts"), "{output}");
    let output = run_on(&cluster, "n1", &format!("{remote} up"));
    assert!(output.stderr.contains("`./data` remains the volume `bind-data`"), "{output}");
    assert_eq!(inside(&cluster, "remote", "echo more > /data/other; cat /data/file"), "kept\n");

    // The cluster's default level forbids host paths. The refusal records no mount, so its hint works.
    let settings = "quorate-security -n kube-system --from-literal=pod-security-enforce=baseline";
    let _ = cluster.run_ok(&format!("create configmap {settings}"));
    let tenant = project(&cluster, "tenant", "'./data:/data'");
    let refusal = run_on(&cluster, "n1", &format!("{tenant} up"));
    assert!(refusal.stderr.contains("failed to mount a node's paths in service app"), "{refusal}");
    assert!(refusal.code == Some(1) && refusal.stderr.contains("hostPath volumes"), "{refusal}");
    let _ = cluster.run_ok("label namespace tenant pod-security.kubernetes.io/enforce=baseline");
    let output = run_on(&cluster, "n1", &format!("{tenant} up")).expect_success();
    assert!(output.contains("volume bind-data (a copy of"), "{output}");
}
