//! Parsers for command-line values.

use std::time::Duration;

use quorate_objects::meta::{jsonpath::JsonPath, quantity::Quantity};
use quorate_options::voters::check_voters;
use quorate_proto::{
    clock::Timestamp,
    kv::lease::{LeaseId, check_ttl},
    rpc::kv::is_user_lease,
};

use crate::{output::Output, socket_url, value_error::ValueError};

/// The maximum duration. A longer one is assumed to be a mistake.
const MAX_DURATION: Duration = Duration::from_secs(366 * 24 * 3600);

/// The smallest size other than 0. A smaller one is a mistake, such as `256m`, which means thousandths of a byte.
const MIN_SIZE: u64 = 1024;

/// Parses `500ms`, `30s`, `5m`, `2h`, `7d`, or a concatenation such as `1h30m`.
pub(crate) fn duration(text: &str) -> Result<Duration, ValueError> {
    let parsed =
        quorate_objects::meta::duration::parse_exact(text).ok_or_else(|| ValueError::Duration(text.to_owned()))?;
    if parsed > MAX_DURATION { Err(ValueError::DurationTooLong(text.to_owned())) } else { Ok(parsed) }
}

/// Parses a duration. As in Docker Compose, a plain number counts seconds.
pub(crate) fn seconds_or_duration(text: &str) -> Result<Duration, ValueError> {
    match text.parse::<u32>() {
        Ok(seconds) => duration(&format!("{seconds}s")),
        Err(_) => duration(text),
    }
}

/// Parses a quantity into bytes. It may end in `B`, as the sizes in the output do.
pub(crate) fn size(text: &str) -> Result<u64, ValueError> {
    let quantity = text.strip_suffix('B').unwrap_or(text).parse::<Quantity>().ok();
    let bytes = quantity.and_then(|quantity| u64::try_from(quantity.units()).ok());
    bytes.filter(|bytes| *bytes == 0 || *bytes >= MIN_SIZE).ok_or_else(|| ValueError::Size(text.to_owned()))
}

/// Parses an RFC 3339 timestamp, as `kubectl` does.
pub(crate) fn time(text: &str) -> Result<Timestamp, ValueError> {
    text.parse().map_err(|_| ValueError::Time(text.to_owned()))
}

/// Parses an output format.
pub(crate) fn output(text: &str) -> Result<Output, ValueError> {
    match text {
        "table" => Ok(Output::Table),
        "wide" => Ok(Output::Wide),
        "json" => Ok(Output::Json),
        "yaml" => Ok(Output::Yaml),
        "name" => Ok(Output::Name),
        _ => match text.split_once('=') {
            Some(("jsonpath", template)) => json_path(template).map(Output::Template),
            Some(("custom-columns", columns)) => {
                columns.split(',').map(column).collect::<Result<_, _>>().map(Output::Columns)
            }
            _ if text.starts_with("go-template") => Err(ValueError::GoTemplate),
            _ => Err(ValueError::OutputFormat(text.to_owned())),
        },
    }
}

/// Parses a custom column, `HEADING:FIELD`.
fn column(text: &str) -> Result<(String, JsonPath), ValueError> {
    match text.split_once(':') {
        Some((heading, path)) if !heading.is_empty() && !path.is_empty() => Ok((heading.to_owned(), field(path)?)),
        _ => Err(ValueError::Column(text.to_owned())),
    }
}

/// Parses a field path. The leading dot is optional, as in `kubectl`.
pub(crate) fn field(text: &str) -> Result<JsonPath, ValueError> {
    let dot = if text.starts_with(char::is_alphanumeric) { "." } else { "" };
    json_path(&format!("{dot}{text}"))
}

/// Parses a JSONPath template.
pub(crate) fn json_path(text: &str) -> Result<JsonPath, ValueError> {
    JsonPath::parse(text).map_err(ValueError::JsonPath)
}

/// Parses `--dry-run`. Unlike in `kubectl`, `server` and `client` are equivalent.
pub(crate) fn dry_run(text: &str) -> Result<bool, ValueError> {
    match text {
        "server" | "client" => Ok(true),
        "none" => Ok(false),
        _ => Err(ValueError::DryRun(text.to_owned())),
    }
}

/// Parses a lease TTL into seconds, from a plain number (as in etcdctl) or a duration.
pub(crate) fn time_to_live(text: &str) -> Result<u64, ValueError> {
    let seconds = match text.parse() {
        Ok(seconds) => seconds,
        Err(_) => duration(text)?.as_secs(),
    };
    check_ttl(seconds)?;
    Ok(seconds)
}

/// Parses a hexadecimal lease ID.
pub(crate) fn lease(text: &str) -> Result<LeaseId, ValueError> {
    u64::from_str_radix(text, 16)
        .ok()
        .and_then(LeaseId::new)
        .filter(|lease| is_user_lease(*lease))
        .ok_or_else(|| ValueError::Lease(text.to_owned()))
}

/// Parses a node endpoint: `HOST:PORT` or `unix:///PATH`.
pub(crate) fn endpoint(text: &str) -> Result<String, ValueError> {
    let is_endpoint = if text.starts_with(socket_url::SCHEME) {
        socket_url::path(text).is_some()
    } else if text.starts_with(crate::ssh_host::SCHEME) {
        crate::ssh_host::SshEndpoint::parse(text).is_some()
    } else {
        host_port(text).is_ok()
    };
    match is_endpoint {
        true => Ok(text.to_owned()),
        false => Err(ValueError::Endpoint(text.to_owned())),
    }
}

/// Parses a PersistentVolumeClaim, `NAME` or `pvc/NAME`, into its name.
pub(crate) fn claim(text: &str) -> Result<String, ValueError> {
    let (kind, name) = text.split_once('/').unwrap_or(("pvc", text));
    let is_claim = ["pvc", "persistentvolumeclaim", "persistentvolumeclaims"].contains(&kind.to_lowercase().as_str());
    if !is_claim || name.is_empty() || name.contains('/') {
        return Err(ValueError::Claim(text.to_owned()));
    }
    Ok(name.to_owned())
}

/// Parses the maximum number of voters.
pub(crate) fn voters(text: &str) -> Result<usize, ValueError> {
    let max_voters = text.parse().map_err(|_| ValueError::Number(text.to_owned()))?;
    check_voters(max_voters)?;
    Ok(max_voters)
}

/// Parses a node address, `HOST:PORT`. The host name is resolved on use.
pub(crate) fn host_port(text: &str) -> Result<String, ValueError> {
    match text.rsplit_once(':') {
        Some((host, port)) if !host.is_empty() && port.parse::<u16>().is_ok() => Ok(text.to_owned()),
        _ => Err(ValueError::NodeAddress(text.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_durations_and_rejects_invalid_ones() {
        assert_eq!(duration("1h30m").unwrap(), Duration::from_secs(5400));
        assert_eq!(duration("500ms").unwrap(), Duration::from_millis(500));
        assert_eq!(duration("0s").unwrap(), Duration::ZERO);
        for invalid in ["", "5", "s", "5y", "-5s", "5 s", "99999999999999999999s", "5sé"] {
            let message = duration(invalid).unwrap_err().to_string();
            assert_eq!(
                message,
                format!("invalid duration `{invalid}`: expected a value such as 500ms, 30s, 5m, 1h30m or 7d")
            );
        }
        assert_eq!(duration("9999d").unwrap_err().to_string(), "duration `9999d` exceeds the limit of 366d");
    }

    #[test]
    fn size_is_zero_or_a_plausible_quantity() {
        for (text, bytes) in [("0", 0), ("256Mi", 256 << 20), ("256MiB", 256 << 20), ("1.5G", 1_500_000_000)] {
            assert_eq!(size(text).unwrap(), bytes, "{text}");
        }
        for invalid in ["", "B", "256m", "256", "-1Gi", "1 Gi", "1gb", "99999Ei"] {
            assert!(size(invalid).unwrap_err().to_string().contains("at least 1Ki"), "{invalid}");
        }
    }

    #[test]
    fn time_accepts_any_utc_offset() {
        let times = ["2027-01-15T08:00:00Z", "2027-01-15T09:00:00+01:00"].map(|text| time(text).unwrap().as_second());
        assert_eq!(times, [1_800_000_000; 2]);
        let message = time("yesterday").unwrap_err().to_string();
        assert_eq!(message, "invalid time `yesterday`: expected RFC 3339, such as 2027-01-15T08:00:00Z");
    }

    #[test]
    fn go_template_error_suggests_working_jsonpath() {
        let message = output("go-template={{.metadata.name}}").unwrap_err().to_string();
        let instead = message.split('\'').nth(1).unwrap();
        let pods = serde_json::json!({"items": [{"metadata": {"name": "a"}, "status": {"podIP": "10.214.1.2"}}]});
        assert_eq!(JsonPath::parse(instead).unwrap().render(&pods).unwrap(), "a\t10.214.1.2\n");
    }

    #[test]
    fn custom_columns_require_heading_and_field() {
        assert_eq!(
            output("custom-columns=NAME:metadata.name").unwrap(),
            output("custom-columns=NAME:{.metadata.name}").unwrap()
        );
        for invalid in ["custom-columns=", "custom-columns=.metadata.name", "custom-columns=NAME:.metadata.name,IP"] {
            assert!(
                output(invalid)
                    .unwrap_err()
                    .to_string()
                    .ends_with("expected HEADING:FIELD, such as NAME:.metadata.name"),
                "{invalid}"
            );
        }
    }

    #[test]
    fn parses_lease_ttls_and_hexadecimal_ids() {
        assert_eq!(["60", "60s", "1m30s"].map(|text| time_to_live(text).unwrap()), [60, 60, 90]);
        assert_eq!(
            time_to_live("500ms").unwrap_err().to_string(),
            "lease TTL must be between 1 and 31536000 seconds, got 0"
        );
        assert_eq!(
            time_to_live("x").unwrap_err().to_string(),
            "invalid duration `x`: expected a value such as 500ms, 30s, 5m, 1h30m or 7d"
        );
        let number = LeaseId::new(0x1f).unwrap();
        assert_eq!([lease("1f").unwrap(), lease(&number.to_string()).unwrap()], [number; 2]);
        for invalid in ["0", "g", "", "8000000000000000", "11112222333344445"] {
            let message = lease(invalid).unwrap_err().to_string();
            assert_eq!(message, format!("invalid lease `{invalid}`: expected an ID from `quorate kv lease list`"));
        }
    }

    #[test]
    fn claim_is_a_name_with_an_optional_kind() {
        for valid in ["data", "pvc/data", "PersistentVolumeClaim/data"] {
            assert_eq!(claim(valid).unwrap(), "data");
        }
        for invalid in ["", "pvc/", "shop/data", "pvc/shop/data"] {
            assert!(claim(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn even_voter_count_is_rejected() {
        assert_eq!(voters("7").unwrap(), 7);
        assert_eq!(voters("4").unwrap_err().to_string(), "the maximum number of voters must be 1, 3, 5 or 7, not 4");
        assert_eq!(voters("many").unwrap_err().to_string(), "invalid number `many`");
    }

    #[test]
    fn endpoint_is_host_port_or_unix_socket() {
        for right in ["n1:7443", "10.99.0.1:7443", "[::1]:7443", "unix:///run/quorate/api.sock"] {
            assert_eq!(endpoint(right).unwrap(), right.to_owned());
        }
        for invalid in ["n1", ":7443", "n1:", "n1:70000", "unix://api.sock", "unix:", ""] {
            let message = endpoint(invalid).unwrap_err().to_string();
            assert_eq!(
                message,
                format!(
                    "invalid endpoint `{invalid}`: expected HOST:PORT, ssh://USER@HOST or unix:///run/quorate/api.sock"
                )
            );
        }
        let message = host_port("unix:///run/quorate/api.sock").unwrap_err().to_string();
        assert_eq!(message, "invalid node address `unix:///run/quorate/api.sock`: expected HOST:PORT");
    }
}
