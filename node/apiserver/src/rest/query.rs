//! What stands behind the `?` of a request.
//!
//! Invariant: a value that makes no sense is refused with its name, never taken for another.

use std::{collections::BTreeMap, str::FromStr};

use quorate_proto::{
    error::{Reason, Refusal},
    kv::{query::Read, txn::Revision},
};
use url::form_urlencoded;

use crate::rest::status::Failure;

/// The parameters of a request, by name.
#[derive(Debug, Clone, Default)]
pub(crate) struct Query(BTreeMap<String, String>);

impl Query {
    pub(crate) fn parse(text: Option<&str>) -> Self {
        Self(form_urlencoded::parse(text.unwrap_or_default().as_bytes()).into_owned().collect())
    }

    /// The text of a parameter; empty if it is not there.
    pub(crate) fn text(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    /// Whether a parameter is there and not `false`.
    pub(crate) fn flag(&self, name: &str) -> bool {
        self.0.get(name).is_some_and(|text| !matches!(text.as_str(), "0" | "false"))
    }

    /// The number that a parameter is; `None` if it is not there.
    pub(crate) fn number<T: FromStr>(&self, name: &str) -> Result<Option<T>, Failure> {
        match self.text(name) {
            "" => Ok(None),
            text => text.parse().map(Some).map_err(|_| Failure::bad(format!("`{name}` is a number, not `{text}`"))),
        }
    }

    /// Whether nothing is to be written.
    pub(crate) fn dry_run(&self) -> Result<bool, Failure> {
        match self.text("dryRun") {
            "" => Ok(false),
            "All" => Ok(true),
            other => Err(Failure::bad(format!("`dryRun` is `All` or nothing, not `{other}`"))),
        }
    }

    /// How fresh an answer must be, by `resourceVersion`.
    pub(crate) fn read(&self) -> Result<Read, Failure> {
        let read = match self.text("resourceVersion") {
            "" => Read::Linearizable,
            "0" => Read::Stale,
            text => match text.parse() {
                Ok(revision) => Read::AtLeast(Revision(revision)),
                Err(_) => return Err(Failure::bad(format!("`resourceVersion` is a number, not `{text}`"))),
            },
        };
        if self.text("resourceVersionMatch") == "Exact" {
            let because = "objects are listed as they are now, not as they were at a revision";
            return Err(Refusal::new(Reason::Expired, "nothing was read", because).into());
        }
        Ok(read)
    }
}

/// All values of a parameter that may be there several times.
pub(crate) fn all(text: Option<&str>, name: &str) -> Vec<String> {
    let parameters = form_urlencoded::parse(text.unwrap_or_default().as_bytes());
    parameters.filter(|(found, _)| found == name).map(|(_, value)| value.into_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_revision_says_how_fresh_an_answer_must_be() {
        let read = |text| Query::parse(Some(text)).read();
        assert_eq!(read("&limit=500"), Ok(Read::Linearizable));
        assert_eq!(read("resourceVersion=0"), Ok(Read::Stale));
        assert_eq!(read("resourceVersion=42"), Ok(Read::AtLeast(Revision(42))));
        assert_eq!(read("resourceVersion=x").unwrap_err().code().1, "BadRequest");
        assert_eq!(read("resourceVersion=42&resourceVersionMatch=Exact").unwrap_err().code().1, "Expired");
    }

    #[test]
    fn a_dry_run_that_is_misspelt_is_no_real_one() {
        assert_eq!(Query::parse(Some("dryRun=All")).dry_run(), Ok(true));
        assert_eq!(Query::parse(None).dry_run(), Ok(false));
        assert_eq!(Query::parse(Some("dryRun=all")).dry_run().unwrap_err().code().1, "BadRequest");
    }
}
