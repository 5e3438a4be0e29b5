//! From a laptop: `quorate init HOST...` against real SSH servers, a deployment, and backups over SFTP.
//!
//! The release is real, except that its tarball links to the program under test. `systemctl` is a stand-in.

use std::{
    env, fs,
    io::{BufRead as _, BufReader},
    process::{Command, Stdio},
};

use quorate_tests::e2e::{
    cluster::{DevCluster, HOSTS, WAIT_TIMEOUT},
    images,
    output::CommandOutput,
    wait::{ensure, wait_for},
};

use crate::service_host::Machine;

/// `ssh` finds its configuration through the user database, so a wrapper names another.
const LAPTOP: &str = r#"
    ssh-keygen -q -t ed25519 -N '' -f key
    mkdir -p bin release package/quorate/bin
    printf '#!/bin/sh\nexec /usr/bin/ssh -F %s/ssh_config "$@"\n' "$PWD" >bin/ssh
    chmod +x bin/ssh
    for number in 1 2 3; do printf 'Host n%s\n HostName 10.99.0.%s\n' $number $number; done >ssh_config
    printf 'Host *\n IdentityFile %s/key\n UserKnownHostsFile %s/known\n StrictHostKeyChecking accept-new\n' "$PWD" "$PWD" >>ssh_config
    ln -s /run/under-test package/quorate/bin/quorate
    tar -C package -czf "release/quorate-$VERSION-linux-$(dpkg --print-architecture).tar.gz" quorate
    "$REPOSITORY/tools/sign-release" release "$VERSION" key
"#;

/// Makes a host a fresh server. Its user `ann` needs a password for sudo, and has a shell that prints a greeting.
const SERVER: &str = r#"
    set -e
    mkdir -p $DISK/local $DISK/local-work $DISK/lib $DISK/home/.ssh $DISK/tmp /var/lib/quorate /run/sshd /run/ann/.ssh
    mount -t overlay overlay -o lowerdir=/usr/local,upperdir=$DISK/local,workdir=$DISK/local-work /usr/local
    mount --bind $DISK/lib /var/lib/quorate
    cp /run/bin/systemctl /usr/local/bin/
    sed -i '1a while [ -n "$QUORATE_TOKEN" ] && [ -e /run/hold-join ]; do sleep 0.1; done' /usr/local/bin/systemctl
    touch /run/under-test
    mount --bind /run/bin/quorate /run/under-test
    sed -i "/^root:/s|:/root:|:$DISK/home:|" /etc/passwd
    useradd --home-dir /run/ann --shell /bin/bash --password "$(openssl passwd -6 secret)" ann
    echo 'ann ALL=(ALL) ALL' >/etc/sudoers.d/ann
    echo 'printf Welcome' >/run/ann/.bashrc
    cp $LAPTOP/key.pub $DISK/home/.ssh/authorized_keys
    cp $LAPTOP/key.pub /run/ann/.ssh/authorized_keys
    chown -R ann /run/ann
    ssh-keygen -q -t ed25519 -N '' -f /run/host-key
    printf 'HostKey /run/host-key\nStrictModes no\nUsePAM yes\nSubsystem sftp internal-sftp\nPidFile none\n' >/run/sshd_config
    /usr/sbin/sshd -f /run/sshd_config </dev/null >/dev/null 2>&1
"#;

const PROJECT: &str = "
name: shop
services:
  web:
    image: shop/hello:1
    restart: always
    volumes: [data:/data]
    x-quorate: {domain: shop.test, port: 8080}
volumes: {data: {}}
";

/// Returns the command that drops the arriving datagrams with this property.
fn block_udp(selector: &str) -> String {
    format!(
        "nft 'add table inet hotel; add chain inet hotel in {{ type filter hook input priority 0; }}; \
         add rule inet hotel in udp {selector} drop'"
    )
}

#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn shell(cluster: &DevCluster, script: &str) -> String {
    let mut command = cluster.isolate(Command::new("sh"));
    command.env("VERSION", env!("CARGO_PKG_VERSION"));
    command.env("REPOSITORY", concat!(env!("CARGO_MANIFEST_DIR"), "/.."));
    CommandOutput::capture(command.args(["-ec", script]), b"").expect_success()
}

fn on_laptop(cluster: &DevCluster, arguments: &str) -> Command {
    let mut command = cluster.command(arguments);
    command.env("PATH", format!("{}/bin:{}", cluster.directory().display(), env::var("PATH").unwrap()));
    command
}

#[test]
fn four_commands_lead_from_nothing_to_a_backed_up_site() {
    let cluster = DevCluster::on_native().with_three_hosts();
    shell(&cluster, LAPTOP);
    let machines = HOSTS.map(|name| Machine::new(&cluster, name));
    for machine in &machines {
        machine.succeed(&format!("LAPTOP={}; {SERVER}", cluster.directory().display()));
    }
    let run =
        |arguments: &str, input: &str| CommandOutput::capture(&mut on_laptop(&cluster, arguments), input.as_bytes());
    let init = |hosts: &str| run(&format!("init {hosts} --from release --runtime native"), "secret\n");

    machines[2].succeed(&block_udp("dport 7443"));
    init("root@n1 ann@n2 root@n3").assert_error(1, &["root@n3 has failed its check", "UDP from root@n1 and ann@n2"]);
    for machine in &machines {
        assert_eq!(machine.succeed("find $DISK/local $DISK/lib /etc/systemd -name '*quorate*'; ls $DISK/lib"), "");
    }
    machines[2].succeed("nft delete table inet hotel");

    // The laptop dies while the second machine joins.
    machines[1].succeed("touch /run/hold-join");
    let mut command = on_laptop(&cluster, "init root@n1 root@n2 --from release --runtime native");
    let mut interrupted = command.stdin(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(interrupted.stderr.take().unwrap()).lines().map(Result::unwrap);
    assert!(lines.any(|line| line.contains("has created the cluster")));
    machines[0].succeed("timeout 60 sh -c 'until quorate token list | grep -q USES; do :; done'");
    interrupted.kill().unwrap();
    interrupted.wait().unwrap();
    wait_for("the token's revocation", WAIT_TIMEOUT, || {
        let tokens = machines[0].succeed("quorate token list");
        ensure(tokens.is_empty(), tokens)
    });
    let is_joining = "cat /proc/[0-9]*/cmdline 2>/dev/null | tr '\\0' ' ' | grep -q 'quorate joi[n]'";
    machines[1].succeed(&format!("rm /run/hold-join; while {is_joining}; do sleep 0.1; done"));

    assert!(init("root@n1 ann@n2").expect_success().contains("--witness HOST"));
    init("root@n3 root@n1").assert_error(1, &["it is a node of cluster"]);
    let printed = init("root@n1 ann@n2 root@n3").expect_success();
    assert!(printed.contains("It tolerates the loss of any one of the 3 voters"), "{printed}");
    assert_eq!(cluster.run_ok("token list"), "");
    assert_eq!(cluster.run_ok("upgrade trust"), shell(&cluster, "cat release/release-key.pub"));
    let _ = cluster.run_ok("upgrade trust --any");
    machines[0].succeed("quorate init");
    assert_eq!(cluster.run_ok("upgrade trust"), "", "a repeated `init` must keep the administrator's choice");

    let _ = cluster.run_ok(&format!("image load {}", images::hello(&cluster.directory().join("images")).display()));
    fs::write(cluster.directory().join("compose.yaml"), PROJECT).unwrap();
    let _ = cluster.run_ok("compose up -d --wait");
    assert!(cluster.run("get pods").stderr.contains("add `-n shop`"));
    cluster.run("logs deploy/web").assert_error(1, &["add `-n shop`"]);
    let wait_for_status = |line: &str| {
        wait_for(line, WAIT_TIMEOUT, || {
            let status = run("status", "");
            ensure(status.stdout.contains(line), status.to_string())
        });
    };
    wait_for_status("Apps:       shop   1/1 ready    https://shop.test/");
    wait_for_status("nothing is backed up");

    let setup = "backup setup sftp://ann@10.99.0.2/backups";
    run(setup, "n\n").assert_error(1, &["allows the key"]);
    for _ in 0..2 {
        let _ = run(setup, "y\n").expect_success();
    }
    assert_eq!(machines[1].succeed("grep -c '^restrict,command=' /run/ann/.ssh/authorized_keys"), "1\n");
    assert!(cluster.run_ok("backup schedule").contains("cluster"));
    let _ = cluster.run_ok("backup now");
    assert!(cluster.run_ok("backup list").contains("manual"));
    assert!(cluster.run_ok("backup schedule --off").contains("Backups to the target continue"));

    shell(&cluster, &block_udp("sport 7443"));
    wait_for_status("Backups:    the last was");
    assert_eq!(run("compose exec -T web cat", "through SSH").expect_success(), "through SSH");
}

#[test]
fn build_sends_only_the_layers_that_the_node_lacks() {
    let cluster = DevCluster::without_hosts();
    // The second host's engine stands for the laptop's.
    let _ = cluster.run_ok("dev up --nodes 2 --runtime native,docker");
    shell(&cluster, "cp /bin/busybox .; printf 'FROM scratch\\nCOPY busybox /\\nCOPY page /\\n' >Dockerfile");
    let project =
        "{name: shop, services: {web: {build: ., restart: always, init: true, command: [/busybox, sleep, 1h]}}}";
    fs::write(cluster.directory().join("compose.yaml"), project).unwrap();
    for page in ["first", "second"] {
        fs::write(cluster.directory().join("page"), page).unwrap();
        let mut command = cluster.command("compose up -d --wait --build --endpoint 10.99.0.1:7443");
        let output =
            CommandOutput::capture(command.env("DOCKER_HOST", "unix:///var/lib/quorate-dev/n2/docker.sock"), b"");
        assert_eq!(output.stderr.contains("Sending 1 of 2 layers"), page == "second", "{output}");
        assert!(!output.stderr.contains("failed to send"), "{output}");
        assert_eq!(cluster.run_ok("compose exec -T web /busybox cat /page"), page);
    }
}
