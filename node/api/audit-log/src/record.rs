//! The lines of the audit log, as far as retention reads and writes them (pure).

use std::collections::BTreeMap;

use quorate_apiserver::{Tenant, UserInfo};
use quorate_proto::clock::Timestamp;
use serde::Deserialize;
use serde_json::json;

/// The user of the summary events.
const SUMMARY_USER: &str = "system:apiserver";

/// The events that retention treats alike.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Category {
    pub(super) tenant: Tenant,
    /// The verb and the resource, such as `get secrets`, or else how the request failed.
    pub(super) action: String,
}

/// A number of bytes or of events for each category.
pub(super) type CategoryCounts = BTreeMap<Category, u64>;

/// One line of the log.
#[derive(Debug)]
pub(super) struct Record {
    pub(super) category: Category,
    /// The time that the event states, in seconds since the Unix epoch.
    pub(super) time: Option<i64>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Event {
    /// The authenticated user, also in the event of an impersonated request.
    user: UserInfo,
    verb: String,
    object_ref: ObjectReference,
    response_status: ResponseStatus,
    stage_timestamp: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ObjectReference {
    resource: String,
    subresource: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ResponseStatus {
    code: u16,
}

impl Record {
    /// Parses a line. Those that are no event, as after a power loss, form a category of their own.
    pub(super) fn parse(line: &[u8]) -> Self {
        let Ok(event) = serde_json::from_slice::<Event>(line) else {
            let category = Category { tenant: Tenant::User("unknown".into()), action: "unreadable".to_owned() };
            return Self { category, time: None };
        };
        let ObjectReference { resource, subresource } = &event.object_ref;
        // A client can name any resource in a request that fails, and must not gain a share for each.
        let action = match event.response_status.code {
            401 | 403 => "refused".to_owned(),
            400.. => "failed".to_owned(),
            _ if subresource.is_empty() => format!("{} {resource}", event.verb),
            _ => format!("{} {resource}/{subresource}", event.verb),
        };
        let time = event.stage_timestamp.parse::<Timestamp>().ok().map(Timestamp::as_second);
        Self { category: Category { tenant: Tenant::from_identity(&event.user), action }, time }
    }
}

/// Returns the line of a summary event, which accounts for events that the log does not have.
pub(super) fn summary(message: &str, wall: Timestamp, id: &str) -> String {
    let time = format!("{wall:.6}");
    let event = json!({
        "kind": "Event", "apiVersion": "audit.k8s.io/v1", "level": "Metadata", "auditID": id,
        "stage": "ResponseComplete", "verb": "summarize", "user": UserInfo::new(SUMMARY_USER, Vec::<String>::new()),
        "requestReceivedTimestamp": time, "stageTimestamp": time,
        "responseStatus": {"code": 200, "message": message},
    });
    format!("{event}\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn category(line: &str) -> String {
        let Category { tenant, action } = Record::parse(line.as_bytes()).category;
        format!("{tenant}: {action}")
    }

    #[test]
    fn category_is_the_authenticated_tenant_and_what_it_did() {
        let event = |code: u16| {
            let event = json!({
                "user": UserInfo::new("ada", ["dev"]), "impersonatedUser": {"username": "bob"}, "verb": "create",
                "objectRef": {"resource": "pods", "subresource": "exec"}, "responseStatus": {"code": code},
            });
            category(&event.to_string())
        };
        assert_eq!(
            [101, 403, 404].map(event),
            ["user `ada`: create pods/exec", "user `ada`: refused", "user `ada`: failed"]
        );
        let revoked = r#"{"user": {"username": "ada"}, "responseStatus": {"code": 401}}"#;
        assert_eq!(category(revoked), "a revoked credential of user `ada`: refused");
        assert_eq!(category(r#"{"user": {"usern"#), "user `unknown`: unreadable");
    }

    #[test]
    fn summary_is_one_line_that_parses_as_an_event() {
        let line = summary("a\nb", Timestamp::from_second(1_800_000_000).unwrap(), "1");
        assert_eq!(line.lines().count(), 1);
        let record = Record::parse(line.as_bytes());
        assert_eq!((record.category.tenant, record.time), (Tenant::User(SUMMARY_USER.into()), Some(1_800_000_000)));
    }
}
