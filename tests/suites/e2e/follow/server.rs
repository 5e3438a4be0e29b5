//! A Git server for HTTPS and SSH, with a clone from which the tests push.

use std::{
    fs::{self, File},
    net::TcpStream,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use quorate_tests::e2e::{
    cluster::{DevCluster, WAIT_TIMEOUT},
    output::CommandOutput,
    wait::wait_for,
};

pub(super) const HTTPS_URL: &str = "https://10.99.0.254:9443/shop.git";

/// The flags of `quorate follow` with which [`HTTPS_URL`] can be read.
pub(super) const HTTPS_FLAGS: &str = "--token-file token --ca-file ca.pem --interval 5s";

const SETUP: &str = "
    git init -q --bare shop.git
    git init -q -b main clone
    git -C clone remote add origin ../shop.git
    git config --global user.name Ann
    git config --global user.email ann@example.com
    echo a-token >token
    for key in host user; do ssh-keygen -q -t ed25519 -N '' -f $key; done
    cp user.pub authorized_keys
    mkdir -p /run/sshd
    new='openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2'
    $new -subj /CN=ca -keyout ca.key -out ca.pem
    $new -subj /CN=git -keyout server.key -out server.pem -CA ca.pem -CAkey ca.key \
        -addext subjectAltName=IP:10.99.0.254 -addext basicConstraints=CA:FALSE
";

/// Its files are in the cluster's directory.
pub(super) struct GitServer<'a> {
    cluster: &'a DevCluster,
    processes: Vec<Child>,
}

#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
impl<'a> GitServer<'a> {
    pub(super) fn start(cluster: &'a DevCluster) -> Self {
        let mut server = Self { cluster, processes: Vec::new() };
        server.shell(SETUP);
        let home = cluster.directory().display();
        let config = format!(
            "ListenAddress 0.0.0.0:9022\nHostKey {home}/host\nAuthorizedKeysFile {home}/authorized_keys\n\
             StrictModes no\nPasswordAuthentication no\nUsePAM yes\nPidFile none\n"
        );
        fs::write(server.path("sshd_config"), config).unwrap();
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("suites/e2e/follow/https_server.py");
        server.spawn(Command::new("python3"), &[&script], 9443);
        let config = server.path("sshd_config");
        server.spawn(Command::new("/usr/sbin/sshd"), &[Path::new("-Def"), &config], 9022);
        server
    }

    fn spawn(&mut self, command: Command, arguments: &[&Path], port: u16) {
        let log = File::create(self.path(&format!("{port}.log"))).unwrap();
        let child = self.cluster.isolate(command).args(arguments).stdin(Stdio::null()).stderr(log).spawn();
        self.processes.push(child.unwrap());
        let connect = || TcpStream::connect(("127.0.0.1", port)).map_err(|error| error.to_string());
        wait_for("the server", WAIT_TIMEOUT, connect);
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.cluster.directory().join(name)
    }

    pub(super) fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    pub(super) fn ssh_url(&self) -> String {
        format!("ssh://root@10.99.0.254:9022{}", self.path("shop.git").display())
    }

    /// Returns the number of polls over HTTPS so far.
    pub(super) fn polls(&self) -> usize {
        self.read("9443.log").matches("/info/refs").count()
    }

    pub(super) fn shell(&self, script: &str) -> String {
        let mut command = self.cluster.isolate(Command::new("sh"));
        CommandOutput::capture(command.args(["-ec", script]), b"").expect_success()
    }

    /// Writes a file of the clone.
    pub(super) fn write(&self, name: &str, text: &str) {
        let path = self.path("clone").join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    /// Commits the clone with these flags, and pushes it by force. Returns the start of the commit's ID.
    pub(super) fn push(&self, flags: &str) -> String {
        let script = format!(
            "cd clone; git add -A; git commit -q --allow-empty -m change {flags}; git push -qf origin HEAD:main; \
             git rev-parse HEAD"
        );
        self.shell(&script)[..7].to_owned()
    }
}

impl Drop for GitServer<'_> {
    fn drop(&mut self) {
        for process in &mut self.processes {
            process.kill().unwrap();
            process.wait().unwrap();
        }
    }
}
