//! When a failed request is repeated (pure).

use std::time::Duration;

use jiff::fmt::rfc2822::DateTimeParser;
use quorate_proto::limits::backoff::Backoff;

use crate::error::RequestError;

/// Number of retries in a row that bring no new bytes, after which a pull fails.
const MAX_RETRIES: u32 = 3;

/// The same for a rate limit. With a first delay of a second, the five add up to half a minute.
const MAX_RATE_LIMITED_RETRIES: u32 = 5;

/// With a longer `Retry-After`, the usual retries already last half a minute.
const MAX_SHORT_PAUSE: Duration = Duration::from_secs(10);

/// The longest `Retry-After` that a pull waits for. The pod's own backoff reaches the same.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(300);

/// Returns the delay before the next request, or `None` if there is to be none. `retries` have been
/// made, the first after `initial`.
pub(crate) fn delay(retries: u32, initial: Duration, error: &RequestError) -> Option<Duration> {
    let is_short = error.retry_after().is_none_or(|pause| pause <= MAX_SHORT_PAUSE);
    let is_short_limit = matches!(error, RequestError::RateLimited(_)) && is_short;
    let max_retries = if is_short_limit { MAX_RATE_LIMITED_RETRIES } else { MAX_RETRIES };
    delay_within(max_retries, retries, initial, error.retry_after())
}

fn delay_within(max_retries: u32, retries: u32, initial: Duration, retry_after: Option<Duration>) -> Option<Duration> {
    let requested = retry_after.unwrap_or(Duration::ZERO);
    if retries >= max_retries || requested > MAX_RETRY_AFTER {
        return None;
    }
    Some(Backoff::new(initial, MAX_RETRY_AFTER).delay_after(retries).max(requested))
}

/// Parses the header `Retry-After`. A time counts from the response's `Date`, because the node's clock
/// may be wrong.
pub(crate) fn parse_retry_after(value: &str, date: Option<&str>) -> Option<Duration> {
    if let Ok(seconds) = value.trim().parse() {
        return Some(Duration::from_secs(seconds));
    }
    let parse = |text| DateTimeParser::new().parse_timestamp(text).ok();
    parse(value)?.duration_since(parse(date?)?).try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_doubles_and_is_at_least_what_the_server_asks_for() {
        let seconds = |retries, asked: Option<u64>| {
            delay_within(MAX_RETRIES, retries, Duration::from_secs(1), asked.map(Duration::from_secs))
                .map(|delay| delay.as_secs())
        };
        assert_eq!([0, 1, 2, 3].map(|retries| seconds(retries, None)), [Some(1), Some(2), Some(4), None]);
        assert_eq!([0, 300, 301].map(|asked| seconds(0, Some(asked))), [Some(1), Some(300), None]);
    }

    #[test]
    fn retry_after_is_a_number_of_seconds_or_a_time() {
        let (date, later) = ("Fri, 01 Jan 2027 10:00:00 GMT", "Fri, 01 Jan 2027 10:00:30 GMT");
        assert_eq!(parse_retry_after(" 7", None), Some(Duration::from_secs(7)));
        assert_eq!(parse_retry_after(later, Some(date)), Some(Duration::from_secs(30)));
        for (value, date) in [(later, None), (date, Some(later)), ("-1", None), ("soon", Some(date))] {
            assert_eq!(parse_retry_after(value, date), None, "{value}");
        }
    }
}
