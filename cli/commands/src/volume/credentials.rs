//! The credentials of a backup target, from files and from the environment.

use std::{
    env,
    fs::File,
    path::{Path, PathBuf},
};

use quorate_args::volume::{TargetCredentialArgs, TargetLocationArgs};
use quorate_client::{
    error::CliError,
    input::{self, read_limited},
    passphrase,
};
use quorate_proto::{
    error::{ApiError, Reason},
    kv::txn::Document,
    rpc::volume::{SecretDocument, TargetCredentials, TargetSettings},
};
use quorate_storage::backup_target::{
    credentials::normalize,
    location::{Backend, Location},
};
use serde_json::json;

use super::recovery_file::Recovery;

const READ_FAILED: &str = "failed to read the credentials of the backup target";

/// Maximum size of a file with credentials, in bytes.
const MAX_FILE_BYTES: usize = 256 << 10;

/// Reads the target that a command names, which is a location with its credentials or a recovery file. With
/// `confirm_password`, a prompt asks twice.
///
/// # Errors
/// Fails if the location is invalid, a file is unreadable, or the credentials do not suit the location.
pub fn read(arguments: &TargetLocationArgs, confirm_password: bool) -> Result<Recovery, CliError> {
    if let Some(saved) = named_file(arguments)? {
        // The machine of a rebuild may have the variables of another account.
        return complete(&saved.location, &arguments.credentials, &saved.credentials, confirm_password, |_| None);
    }
    if arguments.credentials.password_file.is_none() {
        let because = format!("{} is no recovery file, so it needs a password", arguments.location);
        return Err(CliError::usage(READ_FAILED, because, "add --password-file, or name the recovery file instead"));
    }
    with_defaults(arguments, &TargetCredentials::default(), confirm_password)
}

/// Returns the recovery file that stands in place of the location, if that is a file.
pub(super) fn named_file(arguments: &TargetLocationArgs) -> Result<Option<Recovery>, ApiError> {
    let path = Path::new(&arguments.location);
    path.is_file().then(|| Recovery::read(path)).transpose()
}

/// Checks a target that has all its credentials.
pub(super) fn check(target: &Recovery) -> Result<Recovery, CliError> {
    complete(&target.location, &TargetCredentialArgs::default(), &target.credentials, false, |_| None)
}

/// Reads the credentials for a location. `defaults` has those that neither a flag nor a variable gives.
pub(super) fn with_defaults(
    arguments: &TargetLocationArgs,
    defaults: &TargetCredentials,
    confirm_password: bool,
) -> Result<Recovery, CliError> {
    complete(&arguments.location, &arguments.credentials, defaults, confirm_password, |name| env::var(name).ok())
}

fn complete(
    location: &str,
    arguments: &TargetCredentialArgs,
    defaults: &TargetCredentials,
    confirm_password: bool,
    environment: impl Fn(&str) -> Option<String>,
) -> Result<Recovery, CliError> {
    let parsed = Location::parse(location).map_err(|error| {
        CliError::usage("invalid backup target", error.to_string(), "see `quorate backup setup --help`")
    })?;
    let mut defaults = defaults.clone();
    if let Some(file) = &arguments.password_file {
        defaults.password = passphrase::read(file, "Password of the backups", confirm_password)?.0;
    }
    Ok(Recovery::new(location.to_owned(), collect(parsed.backend(), defaults, arguments, environment)?))
}

/// Returns the settings that a request carries.
pub(crate) fn settings(target: &Recovery, allows_same_file_system: bool) -> TargetSettings {
    let mut fields = json!(target.credentials);
    // A server that does not know the key refuses it.
    if allows_same_file_system {
        fields[TargetSettings::ALLOW_SAME_FILE_SYSTEM] = json!(true);
    }
    let credentials = SecretDocument(Document(fields.to_string().into()));
    TargetSettings { location: target.location.clone(), credentials }
}

fn collect(
    backend: Backend,
    defaults: TargetCredentials,
    arguments: &TargetCredentialArgs,
    environment: impl Fn(&str) -> Option<String>,
) -> Result<TargetCredentials, ApiError> {
    // The variables may be set for other programs, so only an S3 target takes them.
    let variable = |name: &str| environment(name).filter(|value| backend == Backend::S3 && !value.is_empty());
    let file = |path: &Option<PathBuf>| path.as_deref().map(read_text).transpose();
    if arguments.s3_secret_key_file.is_none() && variable("AWS_SESSION_TOKEN").is_some() {
        let because = "AWS_SESSION_TOKEN is set, so the keys in the environment are temporary";
        return Err(ApiError::new(Reason::Invalid, READ_FAILED, because).hint("use an access key that does not expire"));
    }
    // The variables give the access keys and the region to a command that takes an S3 [backup target](#backup-target),
    // unless flags give them. Temporary keys, with `AWS_SESSION_TOKEN`, are refused.
    // Manual: settings/variables; name: `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY`, `AWS_REGION`,
    // `AWS_DEFAULT_REGION`
    let region = arguments.s3_region.clone().or_else(|| variable("AWS_REGION"));
    let given = TargetCredentials {
        password: defaults.password,
        s3_access_key: file(&arguments.s3_access_key_file)?
            .or_else(|| variable("AWS_ACCESS_KEY_ID"))
            .or(defaults.s3_access_key),
        s3_secret_key: file(&arguments.s3_secret_key_file)?
            .or_else(|| variable("AWS_SECRET_ACCESS_KEY"))
            .or(defaults.s3_secret_key),
        s3_region: region.or_else(|| variable("AWS_DEFAULT_REGION")).or(defaults.s3_region),
        ca_certificates: file(&arguments.ca_file)?.or(defaults.ca_certificates),
        ssh_key: file(&arguments.ssh_key_file)?.or(defaults.ssh_key),
        ssh_known_hosts: file(&arguments.ssh_known_hosts_file)?.or(defaults.ssh_known_hosts),
    };
    normalize(backend, &given).map_err(|error| {
        let hint = match backend {
            Backend::Directory => "a directory takes only --password-file",
            Backend::Sftp => "SFTP takes --password-file, --ssh-key-file and --ssh-known-hosts-file",
            Backend::S3 => {
                "S3 takes --password-file, and either --s3-access-key-file and --s3-secret-key-file or \
                 AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
            }
        };
        ApiError::new(Reason::Invalid, READ_FAILED, error.to_string()).hint(hint)
    })
}

pub(super) fn read_text(path: &Path) -> Result<String, ApiError> {
    let invalid = |because: &str| ApiError::new(Reason::Invalid, READ_FAILED, format!("{}: {because}", path.display()));
    let read = File::open(path).and_then(|file| read_limited(file, MAX_FILE_BYTES));
    let bytes = read.map_err(|error| invalid(&error.to_string()).hint("check the file's name and permissions"))?;
    if bytes.len() > MAX_FILE_BYTES {
        return Err(invalid(&format!("the file exceeds the limit of {MAX_FILE_BYTES} bytes")));
    }
    input::decode(&bytes).ok_or_else(|| invalid("the file is not valid UTF-8").hint("save it as UTF-8"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn environment(name: &str) -> Option<String> {
        let is_set = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_DEFAULT_REGION"].contains(&name);
        is_set.then(|| name.to_lowercase())
    }

    #[test]
    fn file_as_an_editor_saves_it_overrides_the_environment() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "\u{feff}secret\r\n").unwrap();
        let arguments = TargetCredentialArgs {
            s3_secret_key_file: Some(file.path().to_owned()),
            ..TargetCredentialArgs::default()
        };
        let credentials = collect(Backend::S3, with_password("password"), &arguments, environment).unwrap();
        assert_eq!(credentials.s3_access_key.as_deref(), Some("aws_access_key_id"));
        assert_eq!(credentials.s3_secret_key.as_deref(), Some("secret"));
        assert_eq!(credentials.s3_region.as_deref(), Some("aws_default_region"));
    }

    #[test]
    fn other_targets_do_not_receive_keys_from_the_environment() {
        let arguments = TargetCredentialArgs::default();
        let credentials = collect(Backend::Directory, with_password("password"), &arguments, environment).unwrap();
        assert_eq!(credentials, TargetCredentials { password: "password".to_owned(), ..TargetCredentials::default() });
    }

    #[test]
    fn temporary_keys_and_endless_files_are_refused() {
        let all_set = |name: &str| Some(name.to_owned());
        let error =
            collect(Backend::S3, with_password("password"), &TargetCredentialArgs::default(), all_set).unwrap_err();
        assert!(error.because.contains("temporary"), "{error}");
        assert!(read_text(Path::new("/dev/zero")).unwrap_err().because.contains("limit of 262144 bytes"));
    }

    fn with_password(password: &str) -> TargetCredentials {
        TargetCredentials { password: password.to_owned(), ..TargetCredentials::default() }
    }
}
