//! `quorate kubeconfig --merge`: add the cluster to the kubeconfig that `kubectl` reads.
//!
//! The names of the entries contain the cluster's ID. They therefore replace only those of an earlier
//! merge, and never another cluster's `default`. As with `kubectl config`, comments are not preserved.

use std::{
    env,
    fs::{self, File},
    io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use nix::unistd::{User, geteuid};
use quorate_args::Global;
use quorate_client::{
    error::CliError,
    output::{Console, yaml_text},
    transport::Credential,
};
use quorate_fs::{atomic_file, if_exists};
use quorate_manifest::manifest;
use quorate_proto::error::{ApiError, Reason};
use serde_json::{Value, json};

use super::{https_access, note_expiry};

const MERGE_FAILED: &str = "failed to merge the kubeconfig";

/// The named lists of a kubeconfig, each with the field that holds an entry's settings.
const LISTS: [(&str, &str); 3] = [("clusters", "cluster"), ("contexts", "context"), ("users", "user")];

/// Number of characters of the cluster's ID in the name of an entry.
const CLUSTER_ID_LENGTH: usize = 8;

/// `path` is the file of the contexts, and `socket` is the local node's. Under `sudo`, the process
/// gives up root for good.
pub(crate) async fn run(
    global: &Global,
    path: &Path,
    socket: &Path,
    console: &mut Console<'_>,
) -> Result<(), CliError> {
    let access = https_access(global, path, socket, MERGE_FAILED).await?;
    let cluster: String = access.context.cluster.chars().take(CLUSTER_ID_LENGTH).collect();
    let name = format!("quorate-{}-{cluster}", access.name);
    let entries = manifest::parse_value(&access.render(&name, global, path)?, "the new entries")
        .map_err(|error| failure(error.to_string()))?;

    let mut home = env::home_dir();
    if let Some(user) = sudo_user(home.as_deref())? {
        if matches!(access.credential, Credential::Login(_)) {
            let error = failure(format!("the context has a login of root, which {} cannot use", user.name));
            return Err(error.hint("run `quorate login` and this command without sudo").into());
        }
        // The user then owns what is created, and the user's links lead nowhere that needs root.
        switch_to(&user).map_err(|error| failure(format!("cannot act as {}: {error}", user.name)))?;
        home = Some(user.dir);
    }
    let mut files: Vec<PathBuf> = env::split_paths(&env::var_os("KUBECONFIG").unwrap_or_default()).collect();
    files.retain(|file| !file.as_os_str().is_empty());
    if files.is_empty() {
        files.extend(home.map(|home| home.join(".kube/config")));
    }

    let Merged { file, current_context } = merge_into_files(&files, &entries)?;
    writeln!(console.out, "context {name} merged into {}", file.display())?;
    if current_context != name {
        writeln!(console.out, "kubectl still uses {current_context}. To switch: kubectl config use-context {name}")?;
    }
    Ok(note_expiry(&access.credential, console)?)
}

fn failure(because: String) -> ApiError {
    let hint = "set KUBECONFIG to another file, or print the kubeconfig by leaving out --merge";
    ApiError::new(Reason::Invalid, MERGE_FAILED, because).hint(hint)
}

/// Returns the user on whose behalf root runs this command. The shell of `sudo -i` has `SUDO_USER`
/// too, but its `kubectl` reads root's kubeconfig.
fn sudo_user(home: Option<&Path>) -> Result<Option<User>, ApiError> {
    let Some(name) = env::var("SUDO_USER").ok().filter(|_| geteuid().is_root()) else { return Ok(None) };
    let user = User::from_name(&name).map_err(|error| failure(format!("cannot look up the user {name}: {error}")))?;
    let is_direct = env::var("SUDO_COMMAND").is_ok_and(|command| command.split(' ').any(|word| word == "--merge"));
    Ok(user.filter(|user| !user.uid.is_root() && (is_direct || home == Some(user.dir.as_path()))))
}

#[cfg(not(target_os = "linux"))]
fn switch_to(_: &User) -> io::Result<()> {
    Err(io::Error::other("only a node's socket needs root, so run this command without sudo"))
}

#[cfg(target_os = "linux")]
fn switch_to(user: &User) -> io::Result<()> {
    use std::ffi::CString;

    use nix::unistd;

    unistd::initgroups(&CString::new(user.name.as_str())?, user.gid)?;
    unistd::setgid(user.gid)?;
    Ok(unistd::setuid(user.uid)?)
}

#[derive(Debug)]
struct Merged {
    file: PathBuf,
    /// The context that `kubectl` now uses.
    current_context: String,
}

/// Writes `entries` to the file that `kubectl config` would change: the first that exists, or else the last.
fn merge_into_files(files: &[PathBuf], entries: &Value) -> Result<Merged, ApiError> {
    let Some(file) = files.iter().find(|file| file.exists()).or(files.last()) else {
        return Err(failure("neither KUBECONFIG nor HOME is set".to_owned()));
    };
    let in_file = |file: &Path, error: io::Error| failure(format!("{}: {error}", file.display()));
    let mut selected = None;
    for listed in files {
        let config = read(listed).map_err(|error| in_file(listed, error))?;
        if let Some(name) = config["current-context"].as_str().filter(|name| !name.is_empty()) {
            selected = Some(name.to_owned());
            break;
        }
    }
    update(file, entries, selected.is_none()).map_err(|error| in_file(file, error))?;
    let current_context = selected.or_else(|| entries["current-context"].as_str().map(str::to_owned));
    Ok(Merged { file: file.clone(), current_context: current_context.unwrap_or_default() })
}

/// Replaces the file atomically. A symbolic link stays, and its target is replaced.
fn update(file: &Path, entries: &Value, select_context: bool) -> io::Result<()> {
    let file = if file.is_symlink() { fs::canonicalize(file)? } else { file.to_owned() };
    let directory = atomic_file::directory_of(&file);
    atomic_file::create_directory(directory, 0o700)?;
    let lock = File::open(directory)?;
    lock.lock()?;
    // The replacement would lock out the owner of the file, or destroy a device such as `/dev/null`.
    if if_exists(fs::metadata(&file))?.is_some_and(|found| !found.is_file() || found.uid() != geteuid().as_raw()) {
        return Err(io::Error::other("it is not a regular file of this user"));
    }
    let mut config = read(&file)?;
    add_entries(&mut config, entries)?;
    if select_context {
        config["current-context"] = entries["current-context"].clone();
    }
    atomic_file::write_durable(&file, yaml_text(&config)?.as_bytes())
}

/// Reads a kubeconfig, which is always an object. A missing or empty file gives an empty one.
fn read(file: &Path) -> io::Result<Value> {
    let text = if_exists(fs::read_to_string(file))?.unwrap_or_default();
    if text.lines().map(str::trim).all(|line| line.is_empty() || line.starts_with('#')) {
        return Ok(json!({"apiVersion": "v1", "kind": "Config"}));
    }
    let config = manifest::parse_value(&text, "YAML").map_err(|error| io::Error::other(error.to_string()))?;
    if !config.is_object() || config.get("kind").is_some_and(|kind| kind != "Config") {
        return Err(io::Error::other("it is not a kubeconfig"));
    }
    Ok(config)
}

/// Adds or updates each entry. An update keeps the settings that the user added, such as a namespace.
fn add_entries(config: &mut Value, entries: &Value) -> io::Result<()> {
    for (list, settings) in LISTS {
        if config[list].is_null() {
            config[list] = json!([]);
        }
        let known = config[list].as_array_mut().ok_or_else(|| io::Error::other(format!("`{list}` is not a list")))?;
        for entry in entries[list].as_array().into_iter().flatten() {
            let Some(earlier) = known.iter_mut().find(|earlier| earlier["name"] == entry["name"]) else {
                known.push(entry.clone());
                continue;
            };
            match (&mut earlier[settings], &entry[settings]) {
                (Value::Object(fields), Value::Object(new_fields)) => fields.extend(new_fields.clone()),
                (malformed, new_settings) => new_settings.clone_into(malformed),
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::{os::unix::fs::symlink, slice};

    use super::*;
    use crate::commands::kubeconfig::{KubeconfigUser, render};

    fn entries(token: &str) -> Value {
        let user = KubeconfigUser { name: "ada", ca: "authority", fields: &format!("    token: {token}\n") };
        manifest::parse_value(&render("shop", &["10.99.0.1:7443"], None, &user), "entries").unwrap()
    }

    #[test]
    fn first_merge_creates_a_private_file_and_selects_the_context() {
        let home = tempfile::tempdir().unwrap();
        let file = home.path().join(".kube/config");
        let merged = merge_into_files(slice::from_ref(&file), &entries("old")).unwrap();
        assert_eq!(merged.current_context, "shop");
        assert_eq!(read(&file).unwrap(), entries("old"));
        assert_eq!(fs::metadata(&file).unwrap().mode() & 0o777, 0o600);
    }

    #[test]
    fn repeated_merge_changes_only_its_own_settings() {
        let home = tempfile::tempdir().unwrap();
        let [missing, link, target, later] = ["missing", "link", "target", "later"].map(|name| home.path().join(name));
        let mut expected = entries("old");
        expected["current-context"] = json!("");
        expected["preferences"] = json!({"colors": true});
        expected["contexts"][0]["context"]["namespace"] = json!("lab");
        expected["users"].as_array_mut().unwrap().push(json!({"name": "default", "user": {"token": "007"}}));
        fs::write(&target, expected.to_string()).unwrap();
        symlink(&target, &link).unwrap();
        fs::write(&later, "current-context: work\n").unwrap();

        let files = [missing.clone(), link.clone(), later];
        expected["users"][0]["user"]["token"] = json!("new");
        for _ in 0..2 {
            assert_eq!(merge_into_files(&files, &entries("new")).unwrap().current_context, "work");
            assert_eq!(read(&target).unwrap(), expected);
        }
        assert!(link.is_symlink() && !missing.exists());
    }

    #[test]
    fn file_that_is_not_a_kubeconfig_is_left_alone() {
        let home = tempfile::tempdir().unwrap();
        let file = home.path().join("config");
        for text in ["users: [", "users: none", "- a", "kind: Pod", "a: 1\n---\nb: 2\n"] {
            fs::write(&file, text).unwrap();
            let error = merge_into_files(slice::from_ref(&file), &entries("new")).unwrap_err();
            assert!(error.because.starts_with(file.to_str().unwrap()), "{error}");
            assert_eq!(fs::read_to_string(&file).unwrap(), text);
        }
    }
}
