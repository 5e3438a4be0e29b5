//! By whose rules the kernel confines a container: which system calls it may make (seccomp), and what it reaches (AppArmor).
//!
//! An engine takes a seccomp profile with all that is in it, so the node's own are read here. Of AppArmor's profiles it takes the name; the
//! kernel must have loaded it. Where there is no AppArmor, an engine says nothing and starts the container without.
//!
//! Invariant: a container that names a profile is confined by it, or does not start. A privileged one makes any system call, as in Kubernetes.

use std::{
    fs::{self, File},
    io::{self, Read as _},
    path::Path,
};

use crate::runtime::{ContainerSpec, Profile, RuntimeError, docker::volume::present};

/// The most bytes of a seccomp profile; Docker's own has 14 KiB.
const MOST: u64 = 1 << 20;
/// The profiles that AppArmor has loaded, one in a line: `docker-default (enforce)`.
const LOADED: &str = "/sys/kernel/security/apparmor/profiles";
/// Without this program, engines take a machine for one without AppArmor (containerd `pkg/apparmor`).
const PARSER: &str = "/sbin/apparmor_parser";

/// What the engine is told of a container's profiles, as `docker run --security-opt` has it. `dir`: where the node's own for seccomp are.
pub(crate) fn options(container: &ContainerSpec, dir: &Path) -> Result<Vec<String>, RuntimeError> {
    let seccomp = match &container.seccomp {
        None | Some(Profile::Runtime) => None,
        Some(Profile::Unconfined) => Some("seccomp=unconfined".to_owned()),
        Some(Profile::Local(name)) => Some(format!("seccomp={}", read(&dir.join(name))?)),
    };
    let apparmor = match &container.apparmor {
        None => None,
        Some(profile) => apparmor(profile, loaded()?.as_deref()).map_err(RuntimeError::Refused)?,
    };
    Ok(seccomp.into_iter().chain(apparmor).collect())
}

fn read(path: &Path) -> Result<String, RuntimeError> {
    let read = || {
        let mut text = String::new();
        File::open(path)?.take(MOST + 1).read_to_string(&mut text)?;
        if text.len() as u64 > MOST {
            return Err(io::Error::other(format!("it has more than {MOST} bytes")));
        }
        Ok(text)
    };
    read().map_err(|error| RuntimeError::Machine {
        what: format!("the seccomp profile {} was not read", path.display()),
        because: error.to_string(),
    })
}

/// The profiles that AppArmor has loaded; `None` where engines do without it.
fn loaded() -> Result<Option<String>, RuntimeError> {
    if !Path::new(PARSER).exists() {
        return Ok(None);
    }
    present(fs::read_to_string(LOADED))
        .map_err(|error| RuntimeError::Machine { what: format!("{LOADED} was not read"), because: error.to_string() })
}

/// What is said of an AppArmor profile; nothing of the engine's own, which it takes by itself.
fn apparmor(profile: &Profile, loaded: Option<&str>) -> Result<Option<String>, String> {
    let is_loaded = |name: &str| {
        let mut lines = loaded.into_iter().flat_map(str::lines);
        lines.any(|line| line.rsplit_once(" (").is_some_and(|(known, _)| known == name))
    };
    match profile {
        Profile::Unconfined => Ok(Some("apparmor=unconfined".to_owned())),
        _ if loaded.is_none() => Err("Cannot enforce AppArmor: this node has none".to_owned()),
        Profile::Runtime => Ok(None),
        Profile::Local(name) if is_loaded(name) => Ok(Some(format!("apparmor={name}"))),
        Profile::Local(name) => Err(format!("Cannot enforce AppArmor: profile {name:?} is not loaded on this node")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_profile_of_the_node_is_handed_over_with_all_that_is_in_it_and_must_be_there() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("audit.json"), "{}").unwrap();
        let told = |seccomp| options(&ContainerSpec { seccomp, ..ContainerSpec::default() }, dir.path());
        assert_eq!(told(None), Ok(vec![]));
        assert_eq!(told(Some(Profile::Runtime)), Ok(vec![]));
        assert_eq!(told(Some(Profile::Unconfined)), Ok(vec!["seccomp=unconfined".to_owned()]));
        assert_eq!(told(Some(Profile::Local("audit.json".into()))), Ok(vec!["seccomp={}".to_owned()]));
        let error = told(Some(Profile::Local("none.json".into()))).unwrap_err().to_string();
        assert!(error.contains("none.json was not read: No such file"), "{error}");
    }

    #[test]
    fn what_apparmor_cannot_enforce_does_not_start() {
        let told = |profile, loaded| apparmor(&profile, loaded).unwrap_or_else(Some);
        let local = |name: &str| Profile::Local(name.to_owned());
        let loaded = Some("docker-default (enforce)\nshop web (complain)\n");
        assert_eq!(told(Profile::Runtime, loaded), None, "the engine takes its own by itself");
        assert_eq!(told(Profile::Unconfined, loaded).unwrap(), "apparmor=unconfined");
        assert_eq!(told(local("shop web"), loaded).unwrap(), "apparmor=shop web");
        for name in ["shop", "unconfined"] {
            let why = format!("Cannot enforce AppArmor: profile \"{name}\" is not loaded on this node");
            assert_eq!(told(local(name), loaded), Some(why));
        }
        assert_eq!(told(Profile::Unconfined, None).unwrap(), "apparmor=unconfined", "it is so anyway");
        for profile in [Profile::Runtime, local("shop web")] {
            assert_eq!(told(profile, None).unwrap(), "Cannot enforce AppArmor: this node has none");
        }
    }
}
