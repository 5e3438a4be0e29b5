//! Reads single values of the command line.
//!
//! Invariant: what is wrong is quoted, and what would be right is shown.

use std::time::Duration;

use quorate_node::cluster_config::check_voters;
use quorate_proto::{
    clock::Timestamp,
    kv::lease::{LeaseId, check_ttl},
    rpc::kv::is_users_lease,
};

use super::Output;
use crate::{client::transport::unix, output::jsonpath::JsonPath};

/// The largest duration: more is a mistake.
const LONGEST: Duration = Duration::from_secs(366 * 24 * 3600);

/// Reads `500ms`, `30s`, `5m`, `2h`, `7d`, or several of them in a row.
pub(super) fn duration(text: &str) -> Result<Duration, String> {
    let wrong = || format!("`{text}` is no duration: write 500ms, 30s, 5m, 1h30m or 7d");
    let (mut rest, mut total) = (text, Duration::ZERO);
    while !rest.is_empty() {
        let digits = rest.bytes().take_while(u8::is_ascii_digit).count();
        let number: u32 = rest[..digits].parse().map_err(|_| wrong())?;
        let unit = rest[digits..].bytes().take_while(u8::is_ascii_alphabetic).count();
        let unit_length = match &rest[digits..digits + unit] {
            "ms" => Duration::from_millis(1),
            "s" => Duration::from_secs(1),
            "m" => Duration::from_secs(60),
            "h" => Duration::from_secs(3600),
            "d" => Duration::from_secs(24 * 3600),
            _ => return Err(wrong()),
        };
        let part = unit_length.checked_mul(number).ok_or_else(wrong)?;
        total = total
            .checked_add(part)
            .filter(|total| *total <= LONGEST)
            .ok_or_else(|| format!("`{text}` is longer than the limit of 366d"))?;
        rest = &rest[digits + unit..];
    }
    if text.is_empty() { Err(wrong()) } else { Ok(total) }
}

/// Reads a time as `kubectl` takes it (RFC 3339).
pub(super) fn time(text: &str) -> Result<Timestamp, String> {
    text.parse().map_err(|_| format!("`{text}` is no time: write 2027-01-15T08:00:00Z"))
}

/// Reads how objects are to be printed.
pub(super) fn output(text: &str) -> Result<Output, String> {
    match text {
        "table" => Ok(Output::Table),
        "wide" => Ok(Output::Wide),
        "json" => Ok(Output::Json),
        "yaml" => Ok(Output::Yaml),
        "name" => Ok(Output::Name),
        _ => match text.split_once('=') {
            Some(("jsonpath", template)) => JsonPath::parse(template).map(Output::Picked),
            Some(("custom-columns", columns)) => {
                columns.split(',').map(column).collect::<Result<_, _>>().map(Output::Columns)
            }
            _ if text.starts_with("go-template") => {
                let instead = r#"jsonpath='{range .items[*]}{.metadata.name}{"\t"}{.status.podIP}{"\n"}{end}'"#;
                Err(format!("only jsonpath picks fields; for a line each: {instead}"))
            }
            _ => Err(format!(
                "`{text}` is none of table, wide, json, yaml, name, jsonpath=TEMPLATE and custom-columns=HEADING:FIELD"
            )),
        },
    }
}

/// Reads a column: its heading, and the field that is in it.
fn column(text: &str) -> Result<(String, JsonPath), String> {
    match text.split_once(':') {
        Some((heading, path)) if !heading.is_empty() && !path.is_empty() => Ok((heading.to_owned(), field(path)?)),
        _ => Err(format!("`{text}` is no column: write HEADING:FIELD, as NAME:.metadata.name")),
    }
}

/// Reads where a field is; the dot that a path begins with may be missing, as with `kubectl`.
pub(super) fn field(text: &str) -> Result<JsonPath, String> {
    let dot = if text.starts_with(char::is_alphanumeric) { "." } else { "" };
    JsonPath::parse(&format!("{dot}{text}"))
}

/// Reads how a change ends: before anything is written for `server` and `client`, which `kubectl` tells apart.
pub(super) fn dry_run(text: &str) -> Result<bool, String> {
    match text {
        "server" | "client" => Ok(true),
        "none" => Ok(false),
        _ => Err(format!("`{text}` is none of server, client and none")),
    }
}

/// Reads how long a lease lives, in seconds: `60` as etcdctl takes it, or a duration.
pub(super) fn time_to_live(text: &str) -> Result<u64, String> {
    let seconds = match text.parse() {
        Ok(seconds) => seconds,
        Err(_) => duration(text)?.as_secs(),
    };
    check_ttl(seconds).map_err(|error| error.to_string())?;
    Ok(seconds)
}

/// Reads the number of a lease, as it is shown: hexadecimal.
pub(super) fn lease(text: &str) -> Result<LeaseId, String> {
    u64::from_str_radix(text, 16)
        .ok()
        .and_then(LeaseId::new)
        .filter(|lease| is_users_lease(*lease))
        .ok_or_else(|| format!("`{text}` is no lease: write its number as `quorate kv lease list` shows it"))
}

/// Reads where a node is: `HOST:PORT` or `unix:///PATH`.
pub(super) fn endpoint(text: &str) -> Result<String, String> {
    let is_endpoint = if text.starts_with(unix::SCHEME) { unix::path(text).is_some() } else { port(text).is_ok() };
    match is_endpoint {
        true => Ok(text.to_owned()),
        false => Err(format!("`{text}` is no node: write HOST:PORT or {}{}", unix::SCHEME, unix::SOCKET)),
    }
}

/// Reads how many nodes may vote.
pub(super) fn voters(text: &str) -> Result<usize, String> {
    let most = text.parse().map_err(|_| format!("`{text}` is no number"))?;
    check_voters(most).map_err(|error| error.to_string())?;
    Ok(most)
}

/// Reads where a node's port is: `HOST:PORT`. The name is resolved when it is used.
pub(super) fn port(text: &str) -> Result<String, String> {
    match text.rsplit_once(':') {
        Some((host, port)) if !host.is_empty() && port.parse::<u16>().is_ok() => Ok(text.to_owned()),
        _ => Err(format!("`{text}` is no port of a node: write HOST:PORT")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_read_and_nonsense_is_named() {
        assert_eq!(duration("1h30m"), Ok(Duration::from_secs(5400)));
        assert_eq!(duration("500ms"), Ok(Duration::from_millis(500)));
        assert_eq!(duration("0s"), Ok(Duration::ZERO));
        for wrong in ["", "5", "s", "5y", "-5s", "5 s", "99999999999s", "5sé"] {
            let said = duration(wrong).unwrap_err();
            assert_eq!(said, format!("`{wrong}` is no duration: write 500ms, 30s, 5m, 1h30m or 7d"));
        }
        assert_eq!(duration("9999d"), Err("`9999d` is longer than the limit of 366d".to_owned()));
    }

    #[test]
    fn a_time_may_be_of_any_zone() {
        let times = ["2027-01-15T08:00:00Z", "2027-01-15T09:00:00+01:00"].map(|text| time(text).unwrap().as_second());
        assert_eq!(times, [1_800_000_000; 2]);
        let said = time("yesterday").unwrap_err();
        assert_eq!(said, "`yesterday` is no time: write 2027-01-15T08:00:00Z");
    }

    #[test]
    fn whoever_knows_other_templates_is_told_how_to_pick_fields() {
        let told = output("go-template={{.metadata.name}}").unwrap_err();
        let instead = told.split('\'').nth(1).unwrap();
        let pods = serde_json::json!({"items": [{"metadata": {"name": "a"}, "status": {"podIP": "10.214.1.2"}}]});
        assert_eq!(JsonPath::parse(instead).unwrap().of(&pods).unwrap(), "a\t10.214.1.2\n");
    }

    #[test]
    fn columns_have_a_heading_and_a_field_each() {
        assert_eq!(output("custom-columns=NAME:metadata.name"), output("custom-columns=NAME:{.metadata.name}"));
        for wrong in ["custom-columns=", "custom-columns=.metadata.name", "custom-columns=NAME:.metadata.name,IP"] {
            assert!(output(wrong).unwrap_err().ends_with("write HEADING:FIELD, as NAME:.metadata.name"), "{wrong}");
        }
    }

    #[test]
    fn a_lease_is_given_its_time_as_in_etcd_and_named_as_it_is_shown() {
        assert_eq!(["60", "60s", "1m30s"].map(time_to_live), [Ok(60), Ok(60), Ok(90)]);
        assert_eq!(time_to_live("500ms"), Err("a lease lives for 1 to 31536000 seconds, not for 0".to_owned()));
        assert_eq!(time_to_live("x"), Err("`x` is no duration: write 500ms, 30s, 5m, 1h30m or 7d".to_owned()));
        let number = LeaseId::new(0x1f).unwrap();
        assert_eq!((lease("1f"), lease(&number.to_string())), (Ok(number), Ok(number)));
        for wrong in ["0", "g", "", "8000000000000000", "11112222333344445"] {
            let said = lease(wrong).unwrap_err();
            assert_eq!(said, format!("`{wrong}` is no lease: write its number as `quorate kv lease list` shows it"));
        }
    }

    #[test]
    fn an_even_number_of_voters_is_refused() {
        assert_eq!(voters("7"), Ok(7));
        assert_eq!(voters("4"), Err("at most 1, 3, 5 or 7 nodes vote, not 4".to_owned()));
        assert_eq!(voters("many"), Err("`many` is no number".to_owned()));
    }

    #[test]
    fn a_node_is_named_by_its_port_or_its_socket() {
        for right in ["n1:7443", "10.99.0.1:7443", "[::1]:7443", "unix:///run/quorate/api.sock"] {
            assert_eq!(endpoint(right), Ok(right.to_owned()));
        }
        for wrong in ["n1", ":7443", "n1:", "n1:70000", "unix://api.sock", "unix:", ""] {
            let said = endpoint(wrong).unwrap_err();
            assert_eq!(said, format!("`{wrong}` is no node: write HOST:PORT or unix:///run/quorate/api.sock"));
        }
        let said = port("unix:///run/quorate/api.sock");
        assert_eq!(said, Err("`unix:///run/quorate/api.sock` is no port of a node: write HOST:PORT".to_owned()));
    }
}
