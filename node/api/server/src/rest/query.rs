//! Query string parsing.
//!
//! An invalid value is rejected with an error that names the parameter. It never falls back to a
//! default.

use std::{collections::BTreeMap, str::FromStr};

use quorate_proto::{
    kv::{query::ReadConsistency, txn::Revision},
    rpc::write::FieldValidation,
};
use url::form_urlencoded;

use crate::{
    errors::{self, FieldError},
    rest::status::HttpError,
};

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

    /// Sets a parameter unless it already has a value.
    pub(crate) fn set_default(&mut self, name: &str, value: &str) {
        if self.text(name).is_empty() {
            self.0.insert(name.to_owned(), value.to_owned());
        }
    }

    /// Returns whether a parameter is present and is neither `false`, in any case, nor `0`.
    pub(crate) fn flag(&self, name: &str) -> bool {
        self.0.get(name).is_some_and(|text| text != "0" && !text.eq_ignore_ascii_case("false"))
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

    /// Checks the syntax of `timeout`. The client enforces its value itself.
    pub(crate) fn check_timeout(&self) -> Result<(), HttpError> {
        match self.text("timeout") {
            text if ["", "0"].contains(&text) || crate::cel::duration(text).is_some() => Ok(()),
            text => Err(HttpError::bad_request(format!(
                "invalid timeout specified in the request URL: `{}` is not a duration such as `30s`",
                errors::truncate(text)
            ))),
        }
    }

    /// Returns whether the request is a dry run.
    pub(crate) fn dry_run(&self) -> Result<bool, HttpError> {
        match self.text("dryRun") {
            "" => Ok(false),
            "All" => Ok(true),
            other => {
                let sentence = format!("must be one of `All` or empty, got `{}`", errors::truncate(other));
                Err(HttpError::invalid_option(FieldError::not_supported("dryRun", sentence)))
            }
        }
    }

    /// Returns the handling of unknown fields, which is `Warn` by default.
    pub(crate) fn field_validation(&self) -> Result<FieldValidation, HttpError> {
        match self.text("fieldValidation") {
            "" | "Warn" => Ok(FieldValidation::Warn),
            "Strict" => Ok(FieldValidation::Strict),
            "Ignore" => Ok(FieldValidation::Ignore),
            other => {
                let sentence =
                    format!("must be one of `Ignore`, `Warn` or `Strict`, got `{}`", errors::truncate(other));
                Err(HttpError::invalid_option(FieldError::not_supported("fieldValidation", sentence)))
            }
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
    }

    #[test]
    fn misspelt_dry_run_is_rejected() {
        assert_eq!(Query::parse(Some("dryRun=All")).dry_run(), Ok(true));
        assert_eq!(Query::parse(None).dry_run(), Ok(false));
        assert_eq!(Query::parse(Some("dryRun=all")).dry_run().unwrap_err().code().1, "Invalid");
    }
}
