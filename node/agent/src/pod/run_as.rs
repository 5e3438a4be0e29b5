//! Whom a container runs as: whom its pod names, or else its image (pure).
//!
//! Source: kubernetes `pkg/kubelet/kuberuntime/security_context.go`.
//!
//! Invariant: a container that must not run as root does not, and one of which that cannot be told does not start.

use quorate_objects::k8s::api::core::v1::{PodSecurityContext, SecurityContext};

/// What a pod says about it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Named {
    /// `uid` or `uid:gid`, or `:gid` for the image's user in that group; `None`: the image's.
    pub(crate) user: Option<String>,
    /// The image's user must be known not to be root.
    pub(crate) not_root: bool,
}

/// Whom a container runs as by its own settings, or else those of its pod.
///
/// # Errors
/// If these contradict each other, in the kubelet's words.
pub(crate) fn named(pod: &PodSecurityContext, own: &SecurityContext) -> Result<Named, String> {
    let not_root = own.run_as_non_root.or(pod.run_as_non_root) == Some(true);
    match (own.run_as_user.or(pod.run_as_user), own.run_as_group.or(pod.run_as_group)) {
        (Some(0), _) if not_root => Err("container's runAsUser breaks non-root policy".to_owned()),
        (Some(user), Some(group)) => Ok(Named { user: Some(format!("{user}:{group}")), not_root: false }),
        (Some(user), None) => Ok(Named { user: Some(user.to_string()), not_root: false }),
        (None, Some(group)) => Ok(Named { user: Some(format!(":{group}")), not_root }),
        (None, None) => Ok(Named { user: None, not_root }),
    }
}

/// Whether it takes the image's user to say whom a container runs as.
pub(crate) fn is_incomplete(named: Option<&str>) -> bool {
    named.is_some_and(|named| named.starts_with(':'))
}

/// Whom a container runs as, now that its image's user is known.
pub(crate) fn completed(named: Option<String>, image: &str) -> Option<String> {
    let in_group = named.as_deref().and_then(|named| named.strip_prefix(':')).map(|group| {
        let user = image.split(':').next().filter(|user| !user.is_empty()).unwrap_or("0");
        format!("{user}:{group}")
    });
    in_group.or(named)
}

/// Checks that an image's user, as the image names it, is another than root.
///
/// # Errors
/// If it is root, or nobody can tell without looking into the image.
pub(crate) fn check_not_root(user: &str) -> Result<(), String> {
    const HINT: &str = "set `runAsUser` to the number of a user other than 0";
    let name = user.split(':').next().unwrap_or_default();
    match name.parse::<u32>() {
        Ok(1..) => Ok(()),
        Err(_) if !name.is_empty() && name != "root" => Err(format!(
            "container has runAsNonRoot and image has non-numeric user ({name}), cannot verify user is non-root: {HINT}"
        )),
        _ => Err(format!("container has runAsNonRoot and image will run as root: {HINT}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_without_a_user_is_that_of_the_images_user() {
        let pod = PodSecurityContext { run_as_group: Some(2000), ..PodSecurityContext::default() };
        let group = named(&pod, &SecurityContext::default()).unwrap().user;
        let runs_as = ["", ":5", "1000", "nginx:nginx"].map(|image| completed(group.clone(), image).unwrap());
        assert_eq!(runs_as, ["0:2000", "0:2000", "1000:2000", "nginx:2000"]);
        assert_eq!(
            [None, Some("7:8".to_owned())].map(|named| completed(named, "1000")),
            [None, Some("7:8".to_owned())]
        );
    }

    #[test]
    fn only_a_user_with_a_number_is_known_not_to_be_root() {
        for user in ["1000", "65532:65532", "1:0"] {
            assert_eq!(check_not_root(user), Ok(()), "{user}");
        }
        for user in ["", "0", "root", "0:1000", ":5"] {
            assert!(check_not_root(user).unwrap_err().contains("image will run as root: set `runAsUser`"), "{user}");
        }
        assert!(check_not_root("nginx:nginx").unwrap_err().contains("non-numeric user (nginx), cannot verify"));
    }
}
