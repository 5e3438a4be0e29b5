//! What to do about what an engine says of a container that it does not make or start (pure).
//!
//! Invariant: the engine's own words come first, and stay as they are.

use crate::runtime::RuntimeError;

const COMMAND: &str = "name a program in `command` that its image has";
const MEMORY: &str = "raise its memory limit";

/// What to do, by what is said, whatever its capitals are.
const ADVICE: [(&[&str], &str); 10] = [
    (&["exec: \"", "permission denied"], "make that program executable in its image, or name another one in `command`"),
    (&["exec: \"", "no such file or directory"], COMMAND),
    (&["executable file not found"], COMMAND),
    (&["no command specified"], COMMAND),
    (&["chdir to cwd"], "name a directory in `workingDir` that its user may enter"),
    (&["in passwd file"], "set `runAsUser` to the number of a user"),
    (&["mount a directory onto a file"], "name the file itself in `subPath`, or a directory in `mountPath`"),
    (&["minimum memory limit"], MEMORY),
    (&["oom-killed"], MEMORY),
    (&["no space left on device"], "make room on this node's disk"),
];

/// An error, with what to do about it if that is known.
pub(super) fn advised(error: RuntimeError) -> RuntimeError {
    let RuntimeError::Refused(said) = error else { return error };
    let lower = said.to_lowercase();
    let known = ADVICE.iter().find(|(parts, _)| parts.iter().all(|part| lower.contains(*part)));
    RuntimeError::Refused(match known {
        Some((_, advice)) => format!("{said}; {advice}"),
        None => said,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_that_failed_says_what_to_do() {
        let create = "OCI runtime create failed: runc create failed: unable to start container process: ";
        let cases = [
            (format!("{create}exec: \"serve\": executable file not found in $PATH: unknown"), COMMAND),
            (format!("{create}exec: \"/serve\": stat /serve: no such file or directory: unknown"), COMMAND),
            (format!("{create}container init was OOM-killed (memory limit too low?): unknown"), MEMORY),
            ("Minimum memory limit allowed is 6MB".to_owned(), MEMORY),
            ("No command specified".to_owned(), COMMAND),
        ];
        for (said, advice) in cases {
            let expected = RuntimeError::Refused(format!("{said}; {advice}"));
            assert_eq!(advised(RuntimeError::Refused(said)), expected);
        }
    }

    #[test]
    fn what_nobody_knows_of_stays_as_it_is() {
        let errors =
            [RuntimeError::Refused("something new".into()), RuntimeError::NotFound("no command specified".into())];
        for error in errors {
            assert_eq!(advised(error.clone()), error);
        }
    }
}
