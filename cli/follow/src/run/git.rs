//! The calls of `git`: the head of a branch, its files, and its signature.
//!
//! Invariant: Git reads no configuration except what this module writes, so it runs no hook, filter or other program,
//! and connects only to addresses that have passed the policy for registries.

use std::{
    collections::BTreeSet,
    fs, io,
    net::{IpAddr, SocketAddr},
    path::Path,
    time::Duration,
};

use data_encoding::BASE64;
use nix::sys::statvfs::statvfs;
use quorate_http::{
    dial::{self, AddressPolicy},
    proxy_environment::{ProxyEnvironment, Target},
};
use quorate_objects::{
    diagnosis::enumerate,
    source::{Repository, exceeds_memory},
};
use quorate_process::{Program, ProgramError, is_installed, one_line};
use quorate_proto::address_scope::{LoopbackAccess, check_destination};
use thiserror::Error;

use super::{Sandbox, tunnel::Tunnel};
use crate::address::{self, Address, AddressError, Transport};

/// The total time for the list of branches.
const POLL_TIMEOUT: Duration = Duration::from_secs(90);

/// The time for which a transfer may make no progress.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);

/// Maximum size of a line of Git's output, in bytes.
const MAX_LINE: usize = 4096;

/// The name of Git's own directory in the scratch space.
const GIT_DIRECTORY: &str = "repository";

const SETTINGS: [(&str, &str); 11] = [
    ("protocol.allow", "never"),
    ("protocol.https.allow", "always"),
    ("protocol.ssh.allow", "always"),
    ("protocol.version", "2"),
    ("core.sparseCheckout", "true"),
    // Each thread has caches of its own.
    ("pack.threads", "1"),
    // The tunnel refuses a redirect to another server.
    ("http.followRedirects", "initial"),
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
    /// Git has the commit, and has failed to write its files.
    #[error("{0}")]
    Incomplete(String),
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
    /// Whether only some paths are written.
    is_partial: bool,
    /// `None` for SSH.
    tunnel: Option<Tunnel>,
    /// Whether the server may be a private service of this node, whose answers are not for a tenant.
    is_local: bool,
}

impl<'a> Remote<'a> {
    /// Prepares the calls of Git. A checkout gets `paths`, with everything below them.
    pub(super) async fn open(
        repository: &'a Repository,
        paths: &BTreeSet<String>,
        sandbox: &'a dyn Sandbox,
    ) -> Result<Self, GitError> {
        let address: Address = repository.url.parse()?;
        address::check_branch(&repository.branch)?;
        require("git")?;
        let targets = resolve(&address).await?;
        let is_local = targets.iter().any(|target| check_destination(target.ip(), LoopbackAccess::Denied).is_err());
        let mut settings = Vec::from(SETTINGS.map(|(key, value)| (key, value.to_owned())));
        settings.push(("remote.origin.url", address.url.clone()));
        let mut tunnel = None;
        match address.transport {
            Transport::Https => {
                settings.extend(https_settings(repository, &address, sandbox)?);
                settings.push(("http.proxy", tunnel.insert(Tunnel::open(address, targets).await?).url()?));
            }
            Transport::Ssh => settings.extend(ssh_settings(repository, &address, &targets, sandbox)?),
        }
        if let Some(signers) = repository.signers.as_deref().filter(|signers| !is_openpgp(signers)) {
            let file = sandbox.write_private("signers", &allowed_signers(signers))?;
            settings.push(("gpg.ssh.allowedSignersFile", file.display().to_string()));
        }
        // Git before 2.31 takes no settings from its environment, and arguments are not private.
        sandbox.write_private(".gitconfig", &config_file(&settings))?;
        sandbox.write_private("template/info/sparse-checkout", &sparse_patterns(paths))?;
        Ok(Self { repository, sandbox, is_partial: !paths.contains(""), tunnel, is_local })
    }

    /// Serves the connections of some calls of Git.
    async fn connected<T>(&self, calls: impl Future<Output = Result<T, GitError>>) -> Result<T, GitError> {
        let Some(tunnel) = &self.tunnel else { return calls.await };
        tokio::select! {
            result = calls => result,
            error = tunnel.serve() => Err(error.into()),
        }
    }

    /// Returns the commit of the branch.
    pub(super) async fn head(&self) -> Result<String, GitError> {
        let (mut head, mut others) = (None, Vec::new());
        let list = self.git().args(["ls-remote", "--heads", "origin"]).timeout(POLL_TIMEOUT);
        let listed = list.run_lines(|line| {
            match line.split_once("\trefs/heads/") {
                Some((commit, branch)) if branch == self.repository.branch => head = Some(commit.to_owned()),
                Some((_, branch)) if others.len() < 100 => others.push(format!("`{branch:.60}`")),
                _ => {}
            }
            false
        });
        Box::pin(self.connected(async { listed.await.map_err(|error| self.unreachable(error)) })).await?;
        head.ok_or_else(|| {
            if others.is_empty() {
                return GitError::Unreachable("the repository is empty".to_owned());
            }
            let known = enumerate(others);
            GitError::Unreachable(format!("the repository has no branch `{}`, but {known}", self.repository.branch))
        })
    }

    /// Writes the files of the branch's newest commit if the commit has the required signature, and returns the
    /// commit's ID. `head` is the last known commit.
    pub(super) async fn check_out(&self, head: &str) -> Result<String, GitError> {
        Box::pin(self.connected(async {
            if self.is_partial {
                // Some servers leave files out on request, and then refuse to send single files.
                match Box::pin(self.fetch_and_write(head, true)).await {
                    Err(GitError::Incomplete(_)) => fs::remove_dir_all(self.sandbox.scratch().join(GIT_DIRECTORY))?,
                    result => return result,
                }
            }
            match Box::pin(self.fetch_and_write(head, false)).await {
                Err(GitError::Incomplete(because)) => Err(GitError::Refused(because)),
                result => result,
            }
        }))
        .await
    }

    /// Fetches no history. If `is_lazy`, it fetches only the files that are written, where the server allows that.
    async fn fetch_and_write(&self, head: &str, is_lazy: bool) -> Result<String, GitError> {
        let format = (head.len() == 64).then_some("--object-format=sha256");
        self.git().args(["init", "--quiet", "--bare", "--template=template"]).args(format).run().await?;
        let fetch = self.git().args(["fetch", "--quiet", "--depth=1", "--no-tags", "--no-recurse-submodules"]);
        let fetch = fetch.args(is_lazy.then_some("--filter=blob:none"));
        let fetch = fetch.args(["origin", &format!("refs/heads/{}", self.repository.branch)]);
        if let Err(error) = fetch.idle_timeout(IDLE_TIMEOUT).run().await {
            return Err(self.limit_refusal(&error)?.unwrap_or_else(|| self.unreachable(error)));
        }
        let parsed = self.git().args(["rev-parse", "--verify", "FETCH_HEAD^{commit}"]).run().await?;
        let commit = parsed.stdout.trim().to_owned();
        if let Some(signers) = &self.repository.signers {
            self.verify(&commit, signers).await?;
        }
        let write =
            self.git().env("GIT_WORK_TREE", self.sandbox.checkout()).args(["read-tree", "--reset", "-u", &commit]);
        let Err(error) = write.idle_timeout(IDLE_TIMEOUT).run().await else { return Ok(commit) };
        let because = format!("its files cannot be written: {}", self.cause(&error));
        Err(self.limit_refusal(&error)?.unwrap_or(GitError::Incomplete(because)))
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

    /// Returns the refusal of a commit if Git has failed at the limit of memory or disk space.
    fn limit_refusal(&self, error: &ProgramError) -> io::Result<Option<GitError>> {
        let stderr = if let ProgramError::Failed { stderr, .. } = error { stderr.as_str() } else { "" };
        // The server's own failures are no limit of this node.
        let says = |words: &str| stderr.lines().any(|line| !line.starts_with("remote:") && line.contains(words));
        if ["ut of memory", "Cannot allocate memory"].into_iter().any(says) {
            return Ok(Some(GitError::Refused(exceeds_memory())));
        }
        let space = statvfs(self.sandbox.scratch())?;
        let is_full = says("No space left on device")
            || space.blocks_available() < space.blocks() / 100
            || space.files_available() == 0;
        let mebibytes = (u128::from(space.blocks()) * u128::from(space.fragment_size())) >> 20;
        let limit = format!("{mebibytes} MiB, packed and unpacked together, or of {} files", space.files());
        Ok(is_full.then(|| GitError::Refused(format!("it exceeds the limit of {limit}"))))
    }

    fn program(&self, name: &str) -> Program {
        // The programs share this process's group, so that they end with this process.
        let scratch = self.sandbox.scratch();
        let program = self.sandbox.program(name).isolate_env().current_dir(scratch).share_process_group();
        // The directory must exist, because GnuPG 2.4 configures a home that it creates itself for a daemon.
        program.envs([("HOME", scratch), ("GNUPGHOME", scratch)])
    }

    fn git(&self) -> Program {
        self.program("git")
            .max_output(MAX_LINE)
            .envs([("GIT_CONFIG_NOSYSTEM", "1"), ("GIT_TERMINAL_PROMPT", "0")])
            .env("GIT_DIR", self.sandbox.scratch().join(GIT_DIRECTORY))
    }

    fn unreachable(&self, error: ProgramError) -> GitError {
        match error {
            ProgramError::Failed { .. } | ProgramError::Timeout { .. } => GitError::Unreachable(self.cause(&error)),
            error => error.into(),
        }
    }

    fn cause(&self, error: &ProgramError) -> String {
        if let Some(failure) = self.tunnel.as_ref().and_then(|tunnel| tunnel.failure.take()) {
            return failure;
        }
        let ProgramError::Failed { stderr, .. } = error else {
            return "the server does not respond in time".to_owned();
        };
        if stderr.contains("could not read Username") {
            return "the server wants a token that may read the repository, or has no such repository".to_owned();
        }
        if stderr.contains("certificate verif") || stderr.contains("certificate problem") {
            return "the server's certificate is not trusted; name its CA with --ca-file of `quorate follow set`"
                .to_owned();
        }
        if stderr.contains("Host key verification failed") {
            return "the server's host key is not the recorded one; if it was replaced, give the new one to \
                    `quorate follow set` with --known-hosts-file"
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
async fn resolve(address: &Address) -> Result<Vec<SocketAddr>, GitError> {
    let check = |target: SocketAddr| {
        check_destination(target.ip(), LoopbackAccess::ForRegistries)
            .map_err(|denial| io::Error::new(io::ErrorKind::PermissionDenied, denial))
    };
    let target = Target { host: &address.host, port: address.port, is_tls: true };
    let has_proxy =
        address.transport == Transport::Https && ProxyEnvironment::from_process().configured(target).is_some();
    match dial::resolve(&address.host, address.port, AddressPolicy::Checked(&check)).await {
        Ok(targets) => Ok(targets),
        Err(error) if has_proxy && error.kind() != io::ErrorKind::PermissionDenied => Ok(Vec::new()),
        Err(error) => Err(GitError::Unreachable(format!("{}: {error}", address.host))),
    }
}

fn https_settings(
    repository: &Repository,
    Address { user, .. }: &Address,
    sandbox: &dyn Sandbox,
) -> io::Result<Vec<(&'static str, String)>> {
    let mut settings = Vec::new();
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
    targets: &[SocketAddr],
    sandbox: &dyn Sandbox,
) -> Result<[(&'static str, String); 2], GitError> {
    require("ssh")?;
    // `ssh` takes one address. IPv4 is preferred, because a site without IPv6 may still resolve IPv6 addresses.
    let target = targets.iter().map(SocketAddr::ip).min_by_key(IpAddr::is_ipv6);
    let target = target.ok_or_else(|| GitError::Unreachable(format!("{} has no address", address.host)))?;
    let key = sandbox.write_private("key", &format!("{}\n", repository.ssh_key.as_deref().unwrap_or_default()))?;
    let known_hosts = sandbox.write_private("known_hosts", repository.known_hosts.as_deref().unwrap_or_default())?;
    // Git passes this command to a shell. The host's name cannot contain a quote.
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

/// Returns the text of a file with some settings.
fn config_file(settings: &[(&str, String)]) -> String {
    let entry = |(key, value): &(&str, String)| {
        let (section, name) = key.rsplit_once('.').unwrap_or_default();
        format!("[{section}]\n{name} = \"{}\"\n", value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n"))
    };
    settings.iter().map(entry).collect()
}

/// Returns the patterns for some paths, their encrypted files, and the links that may lead to them.
fn sparse_patterns(paths: &BTreeSet<String>) -> String {
    if paths.contains("") {
        return "/*\n".to_owned();
    }
    let literal = |path: &Path| -> String {
        let escaped =
            |letter: char| (!letter.is_alphanumeric() && letter != '/').then_some('\\').into_iter().chain([letter]);
        path.to_string_lossy().chars().flat_map(escaped).collect()
    };
    let is_wanted = |path: &Path| paths.iter().any(|wanted| path.starts_with(wanted));
    let parents: BTreeSet<&Path> = paths.iter().flat_map(|path| Path::new(path).ancestors()).collect();
    let parents = parents.into_iter().filter(|parent| !is_wanted(parent) && parent.parent().is_some()).map(literal);
    // The last pattern that matches counts. A parent is written only if it is no directory.
    let links = parents.map(|parent| format!("/{parent}\n!/{parent}/\n"));
    links
        .chain(paths.iter().map(|path| literal(Path::new(path))).map(|path| format!("/{path}\n/{path}.age\n")))
        .collect()
}

fn is_openpgp(signers: &str) -> bool {
    signers.contains("BEGIN PGP PUBLIC KEY BLOCK")
}

/// Returns a file of allowed signers, in which a plain public key stands for any author.
fn allowed_signers(signers: &str) -> String {
    let is_plain = |line: &str| ["ssh-", "ecdsa-", "sk-"].iter().any(|prefix| line.starts_with(prefix));
    signers.lines().flat_map(|line| [if is_plain(line) { "* " } else { "" }, line, "\n"]).collect()
}
