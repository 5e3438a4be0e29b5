//! The calls of `git`: the head of a branch, its files, and its signature.
//!
//! Invariant: Git reads no configuration but the one from here, so it runs no hook, filter or other program, and
//! connects only to addresses that have passed the policy for registries.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use data_encoding::BASE64;
use nix::sys::statvfs::statvfs;
use quorate_http::{
    dial::{self, AddressPolicy},
    proxy_environment::{self, ProxyEnvironment, Target},
};
use quorate_objects::{diagnosis::enumerate, source::Repository};
use quorate_process::{Program, ProgramError, is_installed, one_line};
use quorate_proto::address_scope::{LoopbackAccess, check_destination};
use thiserror::Error;

use super::Sandbox;
use crate::address::{self, Address, AddressError, Transport};

/// The total time for the list of branches.
const POLL_TIMEOUT: Duration = Duration::from_secs(90);

/// The time for which a transfer may make no progress.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);

/// Maximum size of a line of Git's output, in bytes.
const MAX_LINE: usize = 4096;

const SETTINGS: [(&str, &str); 8] = [
    ("protocol.allow", "never"),
    ("protocol.https.allow", "always"),
    ("protocol.ssh.allow", "always"),
    // A redirect would lead to an address that was not checked.
    ("http.followRedirects", "false"),
    ("core.hooksPath", "/dev/null"),
    // One pack needs less room than loose objects.
    ("fetch.unpackLimit", "1"),
    ("gc.auto", "0"),
    ("maintenance.auto", "false"),
];

#[derive(Debug, Error)]
pub(super) enum GitError {
    /// The server does not deliver the branch. Nothing is known about the commit.
    #[error("{0}")]
    Unreachable(String),
    /// The commit is too large, is invalid, or lacks a signature.
    #[error("{0}")]
    Refused(String),
    #[error(transparent)]
    Settings(#[from] AddressError),
    #[error(transparent)]
    Program(#[from] ProgramError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// A repository, with everything that Git needs to reach it.
pub(super) struct Remote<'a> {
    repository: &'a Repository,
    sandbox: &'a dyn Sandbox,
    url: String,
    settings: Vec<(&'static str, String)>,
    /// Whether the server may be a private service of this node, whose answers are not for a tenant.
    is_local: bool,
}

impl<'a> Remote<'a> {
    pub(super) async fn open(repository: &'a Repository, sandbox: &'a dyn Sandbox) -> Result<Self, GitError> {
        let address: Address = repository.url.parse()?;
        address::check_branch(&repository.branch)?;
        require("git")?;
        let targets = resolve(&address).await?;
        let mut settings = Vec::from(SETTINGS.map(|(key, value)| (key, value.to_owned())));
        match address.transport {
            Transport::Https => settings.extend(https_settings(repository, &address, &targets, sandbox)?),
            Transport::Ssh => settings.extend(ssh_settings(repository, &address, &targets, sandbox)?),
        }
        if let Some(signers) = repository.signers.as_deref().filter(|signers| !is_openpgp(signers)) {
            let file = sandbox.write_private("signers", &allowed_signers(signers))?;
            settings.push(("gpg.ssh.allowedSignersFile", file.display().to_string()));
        }
        let is_local = targets.iter().any(|target| check_destination(*target, LoopbackAccess::Denied).is_err());
        Ok(Self { repository, sandbox, url: address.url, settings, is_local })
    }

    /// Returns the commit of the branch.
    pub(super) async fn head(&self) -> Result<String, GitError> {
        let (mut head, mut others) = (None, Vec::new());
        let list = self.git().args(["ls-remote", "--heads", "--", &self.url]).timeout(POLL_TIMEOUT);
        let listed = list.run_lines(|line| {
            match line.split_once("\trefs/heads/") {
                Some((commit, branch)) if branch == self.repository.branch => head = Some(commit.to_owned()),
                Some((_, branch)) if others.len() < 100 => others.push(format!("`{branch:.60}`")),
                _ => {}
            }
            false
        });
        listed.await.map_err(|error| self.unreachable(error))?;
        head.ok_or_else(|| {
            if others.is_empty() {
                return GitError::Unreachable("the repository is empty".to_owned());
            }
            let known = enumerate(others);
            GitError::Unreachable(format!("the repository has no branch `{}`, but {known}", self.repository.branch))
        })
    }

    /// Fetches the newest commit of the branch without its history, and returns its ID. `head` is the last known one.
    pub(super) async fn fetch(&self, head: &str) -> Result<String, GitError> {
        let format = if head.len() == 64 { "--object-format=sha256" } else { "--object-format=sha1" };
        self.git().args(["init", "--quiet", "--bare", "--template=", format]).run().await?;
        let branch = format!("refs/heads/{}", self.repository.branch);
        let flags = ["fetch", "--quiet", "--depth=1", "--no-tags", "--no-recurse-submodules", "--"];
        if let Err(error) = self.git().args(flags).args([&self.url, &branch]).idle_timeout(IDLE_TIMEOUT).run().await {
            return Err(self.oversize()?.unwrap_or_else(|| self.unreachable(error)));
        }
        let parsed = self.git().args(["rev-parse", "--verify", "FETCH_HEAD^{commit}"]).run().await?;
        Ok(parsed.stdout.trim().to_owned())
    }

    /// Writes the files of a commit, if it has the signature that it needs.
    pub(super) async fn check_out(&self, commit: &str) -> Result<(), GitError> {
        if let Some(signers) = &self.repository.signers {
            self.verify(commit, signers).await?;
        }
        let write =
            self.git().env("GIT_WORK_TREE", self.sandbox.checkout()).args(["read-tree", "--reset", "-u", commit]);
        let Err(error) = write.run().await else { return Ok(()) };
        Err(self
            .oversize()?
            .unwrap_or_else(|| GitError::Refused(format!("its files cannot be written: {}", self.cause(&error)))))
    }

    async fn verify(&self, commit: &str, signers: &str) -> Result<(), GitError> {
        if is_openpgp(signers) {
            require("gpg")?;
            let import = self.program("gpg").args(["--batch", "--quiet", "--no-autostart", "--import"]);
            import.input(signers).run().await?;
        } else {
            require("ssh-keygen")?;
        }
        match self.git().args(["verify-commit", commit]).run().await {
            Err(ProgramError::Failed { stderr, .. }) if stderr.is_empty() => {
                Err(GitError::Refused("it is not signed".to_owned()))
            }
            Err(ProgramError::Failed { .. }) => {
                Err(GitError::Refused("none of the source's signers has signed it".to_owned()))
            }
            verified => Ok(verified.map(drop)?),
        }
    }

    /// Returns the refusal of a commit that has filled the file system.
    fn oversize(&self) -> io::Result<Option<GitError>> {
        let space = statvfs(self.sandbox.scratch())?;
        let is_full = space.blocks_available() < space.blocks() / 100 || space.files_available() == 0;
        let mebibytes = (u128::from(space.blocks()) * u128::from(space.fragment_size())) >> 20;
        let limit = format!("{mebibytes} MiB, packed and unpacked together, or of {} files", space.files());
        Ok(is_full.then(|| GitError::Refused(format!("it exceeds the limit of {limit}"))))
    }

    fn program(&self, name: &str) -> Program {
        // In this process's group, the programs end with it.
        let scratch = self.sandbox.scratch();
        self.sandbox.program(name).isolate_env().env("HOME", scratch).current_dir(scratch).share_process_group()
    }

    fn git(&self) -> Program {
        let mut git = self
            .program("git")
            .max_output(MAX_LINE)
            .envs(proxy_environment::inherited())
            .envs([("GIT_CONFIG_NOSYSTEM", "1"), ("GIT_TERMINAL_PROMPT", "0")])
            .env("GIT_DIR", self.sandbox.scratch().join("repository"))
            .env("GIT_CONFIG_COUNT", self.settings.len().to_string());
        // Unlike arguments, the environment is private.
        for (index, (key, value)) in self.settings.iter().enumerate() {
            git = git.env(format!("GIT_CONFIG_KEY_{index}"), key).env(format!("GIT_CONFIG_VALUE_{index}"), value);
        }
        git
    }

    fn unreachable(&self, error: ProgramError) -> GitError {
        match error {
            ProgramError::Failed { .. } | ProgramError::Timeout { .. } => GitError::Unreachable(self.cause(&error)),
            error => error.into(),
        }
    }

    fn cause(&self, error: &ProgramError) -> String {
        let ProgramError::Failed { stderr, .. } = error else {
            return "the server does not respond in time".to_owned();
        };
        if stderr.contains("could not read Username") {
            return "the server wants a token that may read the repository, or has no such repository".to_owned();
        }
        if stderr.contains("certificate verif") || stderr.contains("certificate problem") {
            return "the server's certificate is not trusted; name its CA with --ca-file".to_owned();
        }
        if stderr.contains("Host key verification failed") {
            return "the server's host key is not the recorded one; if it was replaced, follow the repository again \
                    with --known-hosts-file"
                .to_owned();
        }
        // Git's advice follows an empty line.
        let lines = stderr.lines().take_while(|line| !line.trim().is_empty());
        let lines = lines.filter(|line| !self.is_local || !line.starts_with("remote:"));
        one_line(&Vec::from_iter(lines.map(|line| line.trim_start_matches("fatal: "))).join(" "))
    }
}

fn require(program: &str) -> Result<(), ProgramError> {
    if is_installed(program) { Ok(()) } else { Err(ProgramError::Missing { program: program.to_owned() }) }
}

/// Returns the addresses to which Git may connect. There are none if only the proxy can resolve the name.
async fn resolve(address: &Address) -> Result<Vec<IpAddr>, GitError> {
    let check = |target: SocketAddr| {
        check_destination(target.ip(), LoopbackAccess::ForRegistries)
            .map_err(|denial| io::Error::new(io::ErrorKind::PermissionDenied, denial))
    };
    let target = Target { host: &address.host, port: address.port, is_tls: true };
    let has_proxy =
        address.transport == Transport::Https && ProxyEnvironment::from_process().configured(target).is_some();
    match dial::resolve(&address.host, address.port, AddressPolicy::Checked(&check)).await {
        Ok(targets) => Ok(targets.iter().map(SocketAddr::ip).collect()),
        Err(error) if has_proxy && error.kind() != io::ErrorKind::PermissionDenied => Ok(Vec::new()),
        Err(error) => Err(GitError::Unreachable(format!("{}: {error}", address.host))),
    }
}

fn https_settings(
    repository: &Repository,
    Address { host, port, user, .. }: &Address,
    targets: &[IpAddr],
    sandbox: &dyn Sandbox,
) -> io::Result<Vec<(&'static str, String)>> {
    let mut settings = Vec::new();
    if !targets.is_empty() && host.parse::<IpAddr>().is_err() {
        let literal = |target: &IpAddr| if target.is_ipv6() { format!("[{target}]") } else { target.to_string() };
        let targets = Vec::from_iter(targets.iter().map(literal)).join(",");
        settings.push(("http.curloptResolve", format!("{host}:{port}:{targets}")));
    }
    if let Some(token) = &repository.token {
        // A header saves the request that a server refuses before Git offers a password.
        let login = format!("{}:{token}", user.as_deref().unwrap_or("git"));
        settings.push(("http.extraHeader", format!("Authorization: Basic {}", BASE64.encode(login.as_bytes()))));
    }
    if let Some(ca) = &repository.ca {
        settings.push(("http.sslCAInfo", sandbox.write_private("ca.pem", &format!("{ca}\n"))?.display().to_string()));
    }
    Ok(settings)
}

fn ssh_settings(
    repository: &Repository,
    address: &Address,
    targets: &[IpAddr],
    sandbox: &dyn Sandbox,
) -> Result<[(&'static str, String); 2], GitError> {
    require("ssh")?;
    // `ssh` takes one address, and a site without IPv6 may still resolve some.
    let target = targets.iter().min_by_key(|target| target.is_ipv6());
    let target = target.ok_or_else(|| GitError::Unreachable(format!("{} has no address", address.host)))?;
    let key = sandbox.write_private("key", &format!("{}\n", repository.ssh_key.as_deref().unwrap_or_default()))?;
    let known_hosts = sandbox.write_private("known_hosts", repository.known_hosts.as_deref().unwrap_or_default())?;
    // Git passes this to a shell. The host's name has no quote.
    let command = format!(
        "ssh -F /dev/null -i {} -o IdentitiesOnly=yes -o BatchMode=yes -o StrictHostKeyChecking=yes \
         -o UserKnownHostsFile={} -o GlobalKnownHostsFile=/dev/null -o UpdateHostKeys=no -o CheckHostIP=no \
         -o ConnectTimeout=30 -o HostName={target} -o 'HostKeyAlias={}'",
        key.display(),
        known_hosts.display(),
        address.known_name(),
    );
    Ok([("core.sshCommand", command), ("ssh.variant", "ssh".to_owned())])
}

fn is_openpgp(signers: &str) -> bool {
    signers.contains("BEGIN PGP PUBLIC KEY BLOCK")
}

/// Returns a file of allowed signers, in which a plain public key stands for any author.
fn allowed_signers(signers: &str) -> String {
    let is_plain = |line: &str| ["ssh-", "ecdsa-", "sk-"].iter().any(|prefix| line.starts_with(prefix));
    signers.lines().flat_map(|line| [if is_plain(line) { "* " } else { "" }, line, "\n"]).collect()
}
