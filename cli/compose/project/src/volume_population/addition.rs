//! The paths inside a claimed directory that may have appeared after its population (pure).
//!
//! The node mounts an empty directory for a path that the claim lacks, so `up` copies such a path before
//! a pod mounts it on its own. A path that the claim has is the service's data, and stays.

use std::path::{Path, PathBuf};

use quorate_compose::{ClaimMount, ClaimOrigin};
use quorate_objects::{accessors::Container, object::Object};

/// The key of the project's record that lists the [`Addition::key`] of each copy that has begun and not
/// ended. The next `up` repeats these, although the claim has the path.
pub(super) const UNFINISHED_KEY: &str = "unfinishedCopies";

/// A mount of a part of a claimed directory.
#[derive(Debug)]
pub(super) struct Addition<'a> {
    pub(super) mount: &'a ClaimMount,
    /// The local directory that corresponds to the root of the claim.
    pub(super) directory: &'a Path,
    pub(super) sub_path: &'a str,
}

impl<'a> Addition<'a> {
    /// Returns `None` for other mounts, and for a new claim, which gets the whole directory.
    pub(super) fn new(mount: &'a ClaimMount, claims: &[Object]) -> Option<Self> {
        let ClaimOrigin::Bind { directory } = &mount.origin else { return None };
        let sub_path = mount.sub_path.as_deref()?;
        let claim = claims.iter().find(|claim| claim.name() == mount.claim)?;
        let is_bound = claim.as_claim().bound_volume().is_some();
        is_bound.then_some(Self { mount, directory, sub_path })
    }

    pub(super) fn local_path(&self) -> PathBuf {
        self.directory.join(self.sub_path)
    }

    pub(super) fn key(&self) -> String {
        format!("{}/{}", self.mount.claim, self.sub_path)
    }

    /// Returns whether a pod mounts the path, which an earlier `up` has therefore checked.
    pub(super) fn is_mounted(&self, pods: &[Object]) -> bool {
        pods.iter().any(|pod| {
            let spec = pod.as_pod().spec();
            let volume = spec.volumes().find(|it| it.claim_name() == Some(self.mount.claim.as_str()));
            let mut mounts = spec.containers().flat_map(Container::volume_mounts);
            volume.is_some_and(|volume| {
                mounts.any(|it| it.name() == volume.name() && it.as_json()["subPath"] == self.sub_path)
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use quorate_compose::Location;
    use serde_json::{Value, json};

    use super::*;

    fn object(kind: &str, spec: &Value) -> Object {
        let metadata = json!({"name": "bind-data"});
        Object::from_value(json!({"apiVersion": "v1", "kind": kind, "metadata": metadata, "spec": spec})).unwrap()
    }

    #[test]
    fn only_a_new_mount_inside_a_used_claim_is_checked() {
        let mount = ClaimMount {
            claim: "bind-data".to_owned(),
            origin: ClaimOrigin::Bind { directory: "/shop/data".into() },
            container: "web".to_owned(),
            path: "/etc/app.conf".to_owned(),
            sub_path: Some("app.conf".to_owned()),
            copies_image: false,
            location: Location { file: "compose.yaml".into(), line: 4 },
        };
        let bound = [object("PersistentVolumeClaim", &json!({"volumeName": "pvc-1"}))];
        assert!(Addition::new(&mount, &[object("PersistentVolumeClaim", &json!({}))]).is_none());
        assert!(Addition::new(&ClaimMount { sub_path: None, ..mount.clone() }, &bound).is_none());

        let addition = Addition::new(&mount, &bound).unwrap();
        assert_eq!(addition.local_path(), Path::new("/shop/data/app.conf"));
        for (sub_path, expected) in [(None, false), (Some("other"), false), (Some("app.conf"), true)] {
            let spec = json!({
                "containers": [{"volumeMounts": [{"name": "a", "subPath": sub_path}]}],
                "volumes": [{"name": "a", "persistentVolumeClaim": {"claimName": "bind-data"}}],
            });
            assert_eq!(addition.is_mounted(&[object("Pod", &spec)]), expected, "{sub_path:?}");
        }
    }
}
