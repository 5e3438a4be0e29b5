//! Classification of the Docker Engine's error messages (pure).
//!
//! The engine reports failures of registries, the OCI runtime and the kernel only as text. This is
//! the only module that matches that text. Callers decide by [`FailureCause`].

use quorate_runtime::{FailureCause, RuntimeError};

/// The lowercase substrings that a message must all contain, and the cause that they indicate.
type Pattern = (&'static [&'static str], FailureCause);

const DISK_FULL: Pattern = (&["no space left"], FailureCause::DiskFull);

/// The lowercase substrings of which a pull's error must contain one, the cause that they indicate, and
/// the message that replaces the engine's.
type PullPattern = (&'static [&'static str], Option<FailureCause>, &'static str);

/// Network errors precede the registry's responses, because they can contain the same words, as in
/// `dial tcp: connect: permission denied`.
const PULL: &[PullPattern] = &[
    (DISK_FULL.0, Some(FailureCause::DiskFull), "no space left on device"),
    (&["connection refused"], Some(FailureCause::RegistryUnreachable), "connection refused by the registry"),
    (&["no such host"], Some(FailureCause::RegistryUnreachable), "the registry's name does not resolve: no such host"),
    (
        &["client.timeout", "handshake timeout", "i/o timeout", "deadline exceeded"],
        Some(FailureCause::RegistryUnreachable),
        "the connection to the registry timed out",
    ),
    (&["dial tcp"], Some(FailureCause::RegistryUnreachable), "failed to connect to the registry"),
    (
        &["no matching manifest", "no match for platform"],
        Some(FailureCause::PlatformNotFound),
        "no matching manifest for this node's platform",
    ),
    (&["manifest unknown", "not found"], Some(FailureCause::ImageNotFound), "not found: manifest unknown"),
    (&["no basic auth"], Some(FailureCause::CredentialsMissing), "no basic auth credentials"),
    (&["unauthorized"], Some(FailureCause::CredentialsRejected), "unauthorized: authentication is required"),
    (&["denied"], Some(FailureCause::PullAccessDenied), "pull access denied, or the repository does not exist"),
    (&["http response to https"], Some(FailureCause::RegistryWithoutTls), "the registry answered HTTPS with HTTP"),
    (&["certificate"], Some(FailureCause::RegistryCertificate), "the registry's certificate is not trusted"),
    (&["toomanyrequests", "too many requests"], None, "the registry's rate limit is exceeded"),
];

const UNKNOWN_PULL_ERROR: &str = "the Docker Engine failed to pull the image: its message is in the node's log";

const CONTAINER: &[Pattern] = &[
    (&["exec: \"", "permission denied"], FailureCause::CommandNotExecutable),
    (&["exec: \"", "no such file or directory"], FailureCause::CommandNotFound),
    (&["executable file not found"], FailureCause::CommandNotFound),
    (&["no command specified"], FailureCause::CommandNotFound),
    (&["chdir to cwd"], FailureCause::WorkingDirInaccessible),
    (&["in passwd file"], FailureCause::UnknownUser),
    (&["in group file"], FailureCause::UnknownGroup),
    (&["adding custom device"], FailureCause::DeviceNotFound),
    (&["error setting rlimit"], FailureCause::UlimitTooHigh),
    (&["mount a directory onto a file"], FailureCause::MountTypeMismatch),
    (&["minimum memory limit"], FailureCause::MemoryLimitTooLow),
    (&["oom-killed"], FailureCause::MemoryLimitTooLow),
    DISK_FULL,
];

/// What the engine reports when it inspects or exports an image whose files are damaged. Such an
/// image is deleted, so no pattern may match an error that has a cause outside the image.
const IMAGE_DAMAGE: &[&[&str]] = &[
    &["file integrity checksum failed"],
    &["could not verify layer data"],
    &["/overlay2/", "no such file or directory"],
    // The next two result from empty `link` and `lower` files.
    &["readlink ", "/overlay2", "invalid argument"],
    &["/overlay2/", "too many levels of symbolic links"],
];

/// Returns whether the error of inspecting or exporting an image proves that it is damaged.
pub(super) fn is_image_damage(error: &RuntimeError) -> bool {
    let RuntimeError::Rejected(message) = error else { return false };
    IMAGE_DAMAGE.iter().any(|parts| parts.iter().all(|part| message.contains(part)))
}

/// Classifies the error of an image pull. The engine uses status 404 for several causes.
///
/// The result has none of the engine's text. That quotes whatever a server has answered, and the
/// image's name or its registry can make the engine ask a private service of the node.
pub(super) fn pull_error(error: RuntimeError) -> RuntimeError {
    let (RuntimeError::Rejected(message) | RuntimeError::NotFound(message)) = &error else { return error };
    let lowercase = message.to_lowercase();
    match PULL.iter().find(|(parts, ..)| parts.iter().any(|part| lowercase.contains(part))) {
        Some((_, Some(cause), message)) => RuntimeError::diagnosed(*cause, *message),
        Some((_, None, message)) => RuntimeError::Rejected((*message).to_owned()),
        None => RuntimeError::Rejected(UNKNOWN_PULL_ERROR.to_owned()),
    }
}

/// Classifies the error of an image import or of tagging an image.
pub(super) fn image_store_error(error: RuntimeError) -> RuntimeError {
    diagnose_rejection(error, &[DISK_FULL])
}

/// Classifies the error of creating or starting a container.
pub(super) fn container_error(error: RuntimeError) -> RuntimeError {
    diagnose_rejection(error, CONTAINER)
}

fn diagnose_rejection(error: RuntimeError, patterns: &[Pattern]) -> RuntimeError {
    let RuntimeError::Rejected(message) = &error else { return error };
    diagnose(message, patterns).unwrap_or(error)
}

/// Returns an error with the cause of the first matching pattern.
fn diagnose(message: &str, patterns: &[Pattern]) -> Option<RuntimeError> {
    let lowercase = message.to_lowercase();
    let (_, cause) = patterns.iter().find(|(parts, _)| parts.iter().all(|part| lowercase.contains(part)))?;
    Some(RuntimeError::diagnosed(*cause, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_container_errors_get_a_cause() {
        use FailureCause::{CommandNotFound, DeviceNotFound, MemoryLimitTooLow, UlimitTooHigh, UnknownGroup};
        let create = "OCI runtime create failed: runc create failed: unable to start container process: ";
        let cases = [
            (format!("{create}exec: \"serve\": executable file not found in $PATH: unknown"), CommandNotFound),
            (format!("{create}exec: \"/serve\": stat /serve: no such file or directory: unknown"), CommandNotFound),
            (format!("{create}container init was OOM-killed (memory limit too low?): unknown"), MemoryLimitTooLow),
            ("Minimum memory limit allowed is 6MB".to_owned(), MemoryLimitTooLow),
            ("No command specified".to_owned(), CommandNotFound),
            ("Unable to find group render: no matching entries in group file".to_owned(), UnknownGroup),
            ("error gathering device information while adding custom device \"/dev/a\"".to_owned(), DeviceNotFound),
            (format!("{create}error setting rlimit type 7: operation not permitted"), UlimitTooHigh),
        ];
        for (message, cause) in cases {
            let expected = RuntimeError::diagnosed(cause, &message);
            assert_eq!(container_error(RuntimeError::Rejected(message)), expected);
        }
    }

    #[test]
    fn only_errors_about_an_images_own_files_are_damage() {
        let layer = "/var/lib/docker/overlay2/1f";
        for (message, expected) in [
            ("file integrity checksum failed for \"bin/sh\"".to_owned(), true),
            ("readlink /var/lib/docker/overlay2: invalid argument".to_owned(), true),
            (format!("open {layer}/diff/bin/sh: no such file or directory"), true),
            (format!("error creating overlay mount to {layer}/merged: too many levels of symbolic links"), true),
            (format!("error creating overlay mount to {layer}/merged: invalid argument"), false),
            (format!("open {layer}/diff/bin/sh: too many open files"), false),
            ("stat /var/lib/docker/tmp: no such file or directory".to_owned(), false),
            ("write /var/lib/docker/tmp/docker-export-1/layer.tar: no space left on device".to_owned(), false),
        ] {
            assert_eq!(is_image_damage(&RuntimeError::Rejected(message.clone())), expected, "{message}");
        }
    }

    #[test]
    fn unknown_errors_are_unchanged() {
        let errors =
            [RuntimeError::Rejected("something new".into()), RuntimeError::NotFound("no command specified".into())];
        for error in errors {
            assert_eq!(container_error(error.clone()), error);
        }
    }

    #[test]
    fn pull_error_does_not_quote_the_engine() {
        let known = PULL.iter().flat_map(|(parts, ..)| parts.iter().copied());
        for words in known.chain(["error parsing HTTP 403 response body"]) {
            let message = format!("{words}: \"private-text\"");
            for error in [RuntimeError::Rejected(message.clone()), RuntimeError::NotFound(message)] {
                assert!(!pull_error(error).to_string().contains("private-text"), "{words}");
            }
        }
    }

    #[test]
    fn registry_rejection_is_not_unreachable() {
        let cause = |why: &str| {
            pull_error(RuntimeError::Rejected(format!("Get \"https://registry-1.docker.io/v2/\": {why}"))).cause()
        };
        for why in [
            "dial tcp: lookup registry-1.docker.io on 127.0.0.53:53: server misbehaving",
            "dial tcp 192.0.2.1:443: connect: network is unreachable",
            "dial tcp 192.0.2.1:443: connect: permission denied",
            "net/http: request canceled while waiting for connection (Client.Timeout exceeded while awaiting headers)",
            "net/http: TLS handshake timeout",
            "context deadline exceeded",
        ] {
            assert_eq!(cause(why), Some(FailureCause::RegistryUnreachable), "{why}");
        }
        assert_eq!(cause("unauthorized: authentication required"), Some(FailureCause::CredentialsRejected));
        assert_eq!(cause("manifest unknown"), Some(FailureCause::ImageNotFound));
        assert_eq!(cause("no basic auth credentials"), Some(FailureCause::CredentialsMissing));
        let (runtime, because) = ("the Docker Engine".to_owned(), "connection refused".to_owned());
        assert_eq!(pull_error(RuntimeError::Unavailable { runtime, because, hint: String::new() }).cause(), None);
    }

    #[test]
    fn pull_error_with_status_404_gets_a_cause() {
        let denied = "pull access denied for shop-web, repository does not exist or may require 'docker login'";
        assert_eq!(pull_error(RuntimeError::NotFound(denied.to_owned())).cause(), Some(FailureCause::PullAccessDenied));
    }

    #[test]
    fn full_disk_is_recognised_in_every_operation() {
        for classify in [pull_error, image_store_error, container_error] {
            let error = classify(RuntimeError::Rejected("write layer.tar: no space left on device".to_owned()));
            assert_eq!(error.cause(), Some(FailureCause::DiskFull));
        }
    }
}
