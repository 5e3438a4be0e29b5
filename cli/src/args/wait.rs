//! The arguments of `quorate wait`.
//!
//! Invariant: as in `args.rs`.

use std::time::Duration;

use clap::Args;

use super::values::duration;
use crate::output::jsonpath::JsonPath;

#[derive(Debug, Args)]
pub(crate) struct Wait {
    /// What: job/once; pod web-1 web-2; or pods, with -l or --all
    #[arg(required = true, value_name = "WHAT")]
    pub(crate) what: Vec<String>,
    /// For what: condition=NAME[=VALUE], jsonpath=TEMPLATE[=VALUE], create or delete
    #[arg(long = "for", value_name = "WHAT", value_parser = awaited)]
    pub(crate) awaited: Awaited,
    /// All with these labels
    #[arg(short = 'l', long, value_name = "LABELS")]
    pub(crate) selector: Option<String>,
    /// All of the kind
    #[arg(long, conflicts_with = "selector")]
    pub(crate) all: bool,
    /// How long to wait; 0s only looks
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = duration)]
    pub(crate) timeout: Duration,
}

/// What is waited for.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Awaited {
    Created,
    Deleted,
    Condition {
        name: String,
        value: String,
    },
    Field {
        path: JsonPath,
        /// `None`: anything.
        value: Option<String>,
    },
}

fn awaited(text: &str) -> Result<Awaited, String> {
    match text.split_once('=') {
        None if text == "create" => Ok(Awaited::Created),
        None if text == "delete" => Ok(Awaited::Deleted),
        Some(("condition", condition)) => {
            let (name, value) = condition.split_once('=').unwrap_or((condition, "True"));
            Ok(Awaited::Condition { name: name.to_owned(), value: value.to_owned() })
        }
        Some(("jsonpath", field)) => {
            // There may be `=` within the braces, too.
            let end = field.rfind('}').map_or(0, |end| end + 1);
            let (path, value) = match field[end..].find('=') {
                Some(equals) => (&field[..end + equals], Some(&field[end + equals + 1..])),
                None => (field, None),
            };
            Ok(Awaited::Field { path: JsonPath::parse(path)?, value: value.map(str::to_owned) })
        }
        _ => Err(format!("`{text}` is none of condition=NAME, jsonpath=TEMPLATE=VALUE, create and delete")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_waited_for_is_written_as_for_kubectl() {
        let condition =
            |name: &str, value: &str| Ok(Awaited::Condition { name: name.to_owned(), value: value.to_owned() });
        assert_eq!(awaited("condition=Ready"), condition("Ready", "True"));
        assert_eq!(awaited("condition=ready=false"), condition("ready", "false"));
        assert_eq!([awaited("create"), awaited("delete")], [Ok(Awaited::Created), Ok(Awaited::Deleted)]);
        let field = |path: &str, value: Option<&str>| {
            Ok(Awaited::Field { path: JsonPath::parse(path).unwrap(), value: value.map(str::to_owned) })
        };
        assert_eq!(awaited("jsonpath={.status.phase}=Running"), field("{.status.phase}", Some("Running")));
        assert_eq!(awaited("jsonpath=.status.phase=Running"), field(".status.phase", Some("Running")));
        let filtered = r#"{.status.conditions[?(@.type=="Ready")].status}"#;
        assert_eq!(awaited(&format!("jsonpath={filtered}=True")), field(filtered, Some("True")));
        assert_eq!(awaited("jsonpath={.status.podIP}"), field("{.status.podIP}", None));
        let because = "`ready` is none of condition=NAME, jsonpath=TEMPLATE=VALUE, create and delete";
        assert_eq!(awaited("ready"), Err(because.to_owned()));
    }
}
