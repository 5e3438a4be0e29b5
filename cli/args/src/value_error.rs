//! Errors in command-line values. Each message quotes the value and shows the expected format.

use quorate_objects::meta::jsonpath::TemplateError;
use quorate_options::voters::InvalidVoterCount;
use quorate_proto::kv::lease::TtlError;
use thiserror::Error;

use crate::socket_url::{DAEMON_SOCKET, SCHEME};

/// The JSONPath equivalent of the most common Go template.
const ONE_LINE_PER_OBJECT: &str = r#"jsonpath='{range .items[*]}{.metadata.name}{"\t"}{.status.podIP}{"\n"}{end}'"#;

/// An invalid value of a flag or an argument. A `String` field is the value as it was given.
#[derive(Debug, Error)]
pub(crate) enum ValueError {
    #[error("invalid duration `{0}`: expected a value such as 500ms, 30s, 5m, 1h30m or 7d")]
    Duration(String),
    #[error("duration `{0}` exceeds the limit of 366d")]
    DurationTooLong(String),
    #[error("invalid time `{0}`: expected RFC 3339, such as 2027-01-15T08:00:00Z")]
    Time(String),
    #[error("invalid time `{0}`: expected a duration such as 5m, or RFC 3339, such as 2027-01-15T08:00:00Z")]
    Since(String),
    #[error("invalid port `{0}`: expected [ADDRESS:]PUBLISHED:TARGET[/PROTOCOL], such as 8080:80")]
    Port(String),
    #[error("invalid filter `{text}`: expected one such as {example}")]
    Filter { text: String, example: &'static str },
    #[error("invalid size `{0}`: expected 0, or at least 1Ki, such as 256Mi or 2Gi")]
    Size(String),
    #[error("invalid number `{0}`")]
    Number(String),
    #[error(
        "invalid output format `{0}`: expected table, wide, json, yaml, name, jsonpath=TEMPLATE or \
         custom-columns=HEADING:FIELD"
    )]
    OutputFormat(String),
    #[error("Go templates are not supported, use jsonpath; for one line per object: {ONE_LINE_PER_OBJECT}")]
    GoTemplate,
    #[error("invalid column `{0}`: expected HEADING:FIELD, such as NAME:.metadata.name")]
    Column(String),
    #[error(transparent)]
    JsonPath(TemplateError),
    #[error("invalid dry-run mode `{0}`: expected server, client or none")]
    DryRun(String),
    #[error(transparent)]
    Ttl(#[from] TtlError),
    #[error("invalid lease `{0}`: expected an ID from `quorate kv lease list`")]
    Lease(String),
    #[error("invalid endpoint `{0}`: expected HOST:PORT, ssh://USER@HOST or {SCHEME}{DAEMON_SOCKET}")]
    Endpoint(String),
    #[error("invalid node address `{0}`: expected HOST:PORT")]
    NodeAddress(String),
    #[error("invalid fingerprint `{0}`: expected 64 hexadecimal digits")]
    Pin(String),
    #[error("invalid address `{0}`: expected an IP address such as 0.0.0.0, or localhost")]
    ListenAddress(String),
    #[error(transparent)]
    Voters(#[from] InvalidVoterCount),
    #[error("invalid pod `{0}`: expected POD or NAMESPACE/POD")]
    Pod(String),
    #[error("invalid claim `{0}`: expected NAME or pvc/NAME, with -n for its namespace")]
    Claim(String),
    #[error("invalid amount `{0}`: expected RESOURCE=QUANTITY, such as memory=256Mi")]
    Amount(String),
    #[error("invalid entry `{0}`: expected KEY=VALUE")]
    Entry(String),
    #[error("invalid condition `{0}`: expected condition=NAME, jsonpath=TEMPLATE=VALUE, create or delete")]
    Condition(String),
}
