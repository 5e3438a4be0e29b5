//! Backups to real SFTP and S3 servers: OpenSSH and rclone.

use std::{
    fs,
    net::TcpStream,
    process::{Child, Command, Stdio},
};

use quorate_tests::e2e::{
    cluster::{DevCluster, WAIT_TIMEOUT},
    wait::wait_for,
};

use super::{PASSWORD, directory, files, shell};

/// The address of this machine on the hosts' network.
pub(super) const ADDRESS: &str = "10.99.0.254:9000";

/// A server that ends when it is dropped.
pub(super) struct Server(Child);

impl Server {
    #[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
    fn start(cluster: &DevCluster, program: &str, arguments: &[&str]) -> Self {
        fs::create_dir_all(cluster.directory().join("served/bucket")).unwrap();
        let mut command = cluster.isolate(Command::new(program));
        let server = Self(command.args(arguments).stdin(Stdio::null()).spawn().unwrap());
        wait_for("the server", WAIT_TIMEOUT, || TcpStream::connect(ADDRESS).map_err(|error| error.to_string()));
        server
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }
}

fn start_cluster() -> DevCluster {
    let cluster = DevCluster::single_node();
    cluster.load_images();
    fs::write(cluster.directory().join("password"), PASSWORD).unwrap();
    cluster
}

fn check_round_trip(cluster: &DevCluster) {
    let expected = files::deploy_filled(cluster, "files");
    let _ = cluster.run_ok("volume backup files");
    let verified = cluster.run_ok("volume verify --restore");
    assert!(verified.contains("verified") && verified.contains("passed a test restore"), "{verified}");
    let _ = cluster.run_ok("volume restore copy --from files");
    assert_eq!(files::describe(&directory(cluster, "copy")), expected);
    assert!(cluster.directory().join("served/bucket/namespaces/default/config").exists());
}

/// Starts OpenSSH, which accepts the key `user`. Its own key is in `host.known`, for any port.
pub(super) fn start_sftp_server(cluster: &DevCluster) -> Server {
    shell(
        cluster.directory(),
        "for key in host user; do ssh-keygen -q -t ed25519 -N '' -f $key; done
         for key in host user; do echo \"[10.99.0.254]:* $(cat $key.pub)\" >$key.known; done
         mkdir -p /run/sshd",
    );
    let home = cluster.directory().display();
    // The hosts' network may be created again, so it listens on all addresses of the sandbox.
    let config = format!(
        "ListenAddress 0.0.0.0:9000\nHostKey {home}/host\nAuthorizedKeysFile {home}/user.pub\nStrictModes no\n\
         PasswordAuthentication no\nUsePAM yes\nPidFile none\nSubsystem sftp internal-sftp\nForceCommand internal-sftp\n"
    );
    fs::write(cluster.directory().join("sshd_config"), config).unwrap();
    Server::start(cluster, "/usr/sbin/sshd", &["-D", "-e", "-f", &format!("{home}/sshd_config")])
}

#[test]
fn sftp_target_needs_its_host_key_and_restores_files() {
    let cluster = start_cluster();
    let _server = start_sftp_server(&cluster);
    let home = cluster.directory().display();
    let set = format!(
        "volume target set sftp://root@{ADDRESS}/{home}/served/bucket --password-file password --ssh-key-file user"
    );
    assert_eq!(cluster.run(&format!("{set} --ssh-known-hosts-file user.known")).code, Some(1));
    let _ = cluster.run_ok(&format!("{set} --ssh-known-hosts-file host.known"));
    check_round_trip(&cluster);
}

/// It needs rclone 1.65 or later, which Debian 12 lacks.
#[test]
fn long_s3_target_needs_its_key_and_restores_files() {
    let cluster = start_cluster();
    let _server =
        Server::start(&cluster, "rclone", &["serve", "s3", "--auth-key", "access,secret", "--addr", ADDRESS, "served"]);
    shell(cluster.directory(), "for key in access secret; do echo $key >$key; done");
    let set =
        format!("volume target set s3:http://{ADDRESS}/bucket --password-file password --s3-access-key-file access");
    assert_eq!(cluster.run(&format!("{set} --s3-secret-key-file access")).code, Some(1));
    let _ = cluster.run_ok(&format!("{set} --s3-secret-key-file secret"));
    check_round_trip(&cluster);
}
