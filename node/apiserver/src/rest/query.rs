//! Query string parsing.
//!
//! An invalid value is rejected with an error that names the parameter. It never falls back to a
//! default.

use std::{collections::BTreeMap, str::FromStr};

use quorate_proto::{
    error::{ApiError, Reason},
    kv::{query::ReadConsistency, txn::Revision},
};
use url::form_urlencoded;

use crate::rest::status::HttpError;

/// The query parameters of a request, by name.
#[derive(Debug, Clone, Default)]
pub(crate) struct Query(BTreeMap<String, String>);

impl Query {
    pub(crate) fn parse(text: Option<&str>) -> Self {
        Self(form_urlencoded::parse(text.unwrap_or_default().as_bytes()).into_owned().collect())
    }

    /// Returns the value of a parameter, or an empty string if it is absent.
    pub(crate) fn text(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    /// Returns whether a parameter is present and is neither `false` nor `0`.
    pub(crate) fn flag(&self, name: &str) -> bool {
        self.0.get(name).is_some_and(|text| !matches!(text.as_str(), "0" | "false"))
    }

    /// Parses a parameter as a number. Returns `None` if it is absent.
    pub(crate) fn number<T: FromStr>(&self, name: &str) -> Result<Option<T>, HttpError> {
        match self.text(name) {
            "" => Ok(None),
            text => text
                .parse()
                .map(Some)
                .map_err(|_| HttpError::bad_request(format!("`{name}` must be a number, got `{text}`"))),
        }
    }

    /// Returns whether the request is a dry run.
    pub(crate) fn dry_run(&self) -> Result<bool, HttpError> {
        match self.text("dryRun") {
            "" => Ok(false),
            "All" => Ok(true),
            other => Err(HttpError::bad_request(format!("`dryRun` must be `All` or empty, got `{other}`"))),
        }
    }

    /// Returns the read consistency that `resourceVersion` selects.
    pub(crate) fn read_consistency(&self) -> Result<ReadConsistency, HttpError> {
        let read = match self.text("resourceVersion") {
            "" => ReadConsistency::Linearizable,
            "0" => ReadConsistency::Stale,
            text => match text.parse() {
                Ok(revision) => ReadConsistency::AtLeast(Revision(revision)),
                Err(_) => {
                    return Err(HttpError::bad_request(format!("`resourceVersion` must be a number, got `{text}`")));
                }
            },
        };
        if self.text("resourceVersionMatch") == "Exact" {
            let because = "`resourceVersionMatch=Exact` is not supported: objects can only be listed in their \
                current state";
            return Err(ApiError::new(Reason::Expired, "failed to read objects", because).into());
        }
        Ok(read)
    }
}

/// Returns all values of a repeatable parameter.
pub(crate) fn all_values(text: Option<&str>, name: &str) -> Vec<String> {
    let parameters = form_urlencoded::parse(text.unwrap_or_default().as_bytes());
    parameters.filter(|(found, _)| found == name).map(|(_, value)| value.into_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resource_version_selects_read_consistency() {
        let read = |text| Query::parse(Some(text)).read_consistency();
        assert_eq!(read("&limit=500"), Ok(ReadConsistency::Linearizable));
        assert_eq!(read("resourceVersion=0"), Ok(ReadConsistency::Stale));
        assert_eq!(read("resourceVersion=42"), Ok(ReadConsistency::AtLeast(Revision(42))));
        assert_eq!(read("resourceVersion=x").unwrap_err().code().1, "BadRequest");
        assert_eq!(read("resourceVersion=42&resourceVersionMatch=Exact").unwrap_err().code().1, "Expired");
    }

    #[test]
    fn misspelt_dry_run_is_rejected() {
        assert_eq!(Query::parse(Some("dryRun=All")).dry_run(), Ok(true));
        assert_eq!(Query::parse(None).dry_run(), Ok(false));
        assert_eq!(Query::parse(Some("dryRun=all")).dry_run().unwrap_err().code().1, "BadRequest");
    }
}
