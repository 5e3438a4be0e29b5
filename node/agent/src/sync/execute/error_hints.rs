//! Hints for the engine's container create and start errors (pure).
//!
//! The hint is appended, and the engine's message is left unchanged.

use crate::runtime::RuntimeError;

const COMMAND: &str = "set `command` to an executable that exists in the image";
const MEMORY: &str = "increase the container's memory limit";

/// Hints by the lowercase substrings that the error must contain.
const HINTS: [(&[&str], &str); 10] = [
    (&["exec: \"", "permission denied"], "make the file executable in the image, or set `command` to another one"),
    (&["exec: \"", "no such file or directory"], COMMAND),
    (&["executable file not found"], COMMAND),
    (&["no command specified"], COMMAND),
    (&["chdir to cwd"], "set `workingDir` to a directory that the container's user can access"),
    (&["in passwd file"], "set `runAsUser` to a numeric user ID"),
    (&["mount a directory onto a file"], "set `subPath` to the file, or `mountPath` to a directory"),
    (&["minimum memory limit"], MEMORY),
    (&["oom-killed"], MEMORY),
    (&["no space left on device"], "free up disk space on this node"),
];

/// Appends a hint to an error if one matches.
pub(super) fn with_hint(error: RuntimeError) -> RuntimeError {
    let RuntimeError::Rejected(message) = error else { return error };
    let lower = message.to_lowercase();
    let known = HINTS.iter().find(|(parts, _)| parts.iter().all(|part| lower.contains(*part)));
    RuntimeError::Rejected(match known {
        Some((_, hint)) => format!("{message}; {hint}"),
        None => message,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_errors_get_a_hint() {
        let create = "OCI runtime create failed: runc create failed: unable to start container process: ";
        let cases = [
            (format!("{create}exec: \"serve\": executable file not found in $PATH: unknown"), COMMAND),
            (format!("{create}exec: \"/serve\": stat /serve: no such file or directory: unknown"), COMMAND),
            (format!("{create}container init was OOM-killed (memory limit too low?): unknown"), MEMORY),
            ("Minimum memory limit allowed is 6MB".to_owned(), MEMORY),
            ("No command specified".to_owned(), COMMAND),
        ];
        for (message, hint) in cases {
            let expected = RuntimeError::Rejected(format!("{message}; {hint}"));
            assert_eq!(with_hint(RuntimeError::Rejected(message)), expected);
        }
    }

    #[test]
    fn unknown_errors_are_unchanged() {
        let errors =
            [RuntimeError::Rejected("something new".into()), RuntimeError::NotFound("no command specified".into())];
        for error in errors {
            assert_eq!(with_hint(error.clone()), error);
        }
    }
}
