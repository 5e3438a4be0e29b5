//! The requests for each format of receiver (pure).
//!
//! Invariant: names and causes, which tenants control, appear only in a body, where they cannot
//! mention anyone, disguise a link or begin a line.

use data_encoding::BASE64;
use quorate_apiserver::{
    notification_client::Payload,
    notification_settings::{Format, Receiver},
};
use quorate_objects::source::RunningCommit;
use quorate_problems::notification_state::Record;
use quorate_proto::{
    clock::{Timestamp, rfc3339},
    ids::ClusterId,
    rpc::problem::{Severity, Subject},
};
use serde_json::{Value, json};

use super::tracker::{Report, truncate};

/// Maximum size of a chat message's lines in bytes. Discord, which accepts Slack's format, allows
/// 2,000 characters with the title and the last line.
const MAX_SLACK_SIZE: usize = 1500;
/// The same for ntfy, which turns a message of more than 4,096 bytes into an attachment.
const MAX_NTFY_SIZE: usize = 3800;
/// Maximum size of a whole text in bytes, of which a character has at least one.
const MAX_DISCORD_SIZE: usize = 2000;
const MAX_TELEGRAM_SIZE: usize = 4096;
/// The same for Teams. Its limit of 28 KB includes the card's JSON around each line.
const MAX_TEAMS_SIZE: usize = 4096;
/// The room in such a text for the line that counts the omitted problems, and for a code fence.
const RESERVED_SIZE: usize = 100;

/// Discord's message flag that turns off the previews of links.
const SUPPRESS_EMBEDS: u32 = 1 << 2;

/// Number of digits of the cluster's ID that name a site by default.
const SHORT_ID_LEN: usize = 8;

const JSON: &str = "application/json";
const TEST_TEXT: &str = "Notifications from this cluster reach this receiver.";

/// What a message says.
#[derive(Clone, Copy)]
pub(super) enum Content<'a> {
    Report(&'a Report),
    Test,
}

/// The cluster that sends a message.
pub(super) struct Sender {
    pub(super) cluster: ClusterId,
    /// What its sources run.
    pub(super) commits: Vec<RunningCommit>,
}

/// Returns the contents of the request for a receiver. A heartbeat has only headers, whatever `content` is.
pub(super) fn render(receiver: &Receiver, Sender { cluster, commits }: &Sender, content: Content<'_>) -> Payload {
    let site = receiver.site.clone().unwrap_or_else(|| format!("Cluster {:.SHORT_ID_LEN$}", cluster.to_string()));
    let title = format!("{site}: {}", summary(content));
    let summary = RunningCommit::summarize(commits);
    let footer = if commits.is_empty() { String::new() } else { format!("\nCommits: {summary}") };
    let text = |size: usize, escape: fn(&str) -> String| {
        let title = escape(&title);
        let room = size.saturating_sub(title.len() + footer.len() + RESERVED_SIZE);
        format!("{title}\n{}{footer}", lines(content, room, escape))
    };
    match receiver.format {
        Format::Heartbeat => {
            let mut headers = vec![("quorate-site", encode_header(&site))];
            if !commits.is_empty() {
                // Of all headers, most services for heartbeats show only this one.
                headers.push(("user-agent", format!("quorate ({}; {summary})", encode_header(&site))));
                headers.push(("quorate-commits", summary));
            }
            Payload { headers, body: None }
        }
        Format::Json => {
            let empty = Report::default();
            let report = match content {
                Content::Report(report) => report,
                Content::Test => &empty,
            };
            let new: Vec<Value> = report.records.iter().filter(|record| is_open(record)).map(to_json).collect();
            let resolved: Vec<Value> = report.records.iter().filter(|record| !is_open(record)).map(to_json).collect();
            let is_test = matches!(content, Content::Test);
            let body = json!({
                "cluster": cluster, "site": site, "title": title, "test": is_test,
                "new": new, "resolved": resolved, "dropped": report.dropped, "commits": commits,
            });
            json_payload(&body)
        }
        Format::Slack => {
            let lines = lines(content, MAX_SLACK_SIZE.saturating_sub(footer.len()), escape_slack);
            let text = format!("{}\n{lines}{footer}", escape_slack(&title));
            let body = json!({"text": text, "mrkdwn": false, "unfurl_links": false, "unfurl_media": false});
            json_payload(&body)
        }
        Format::Teams => json_payload(&teams_card(&text(MAX_TEAMS_SIZE, escape_teams))),
        Format::Discord => {
            // Discord has no plain text, but interprets nothing in a code block.
            let block = format!("```\n{}\n```", text(MAX_DISCORD_SIZE, escape_discord));
            json_payload(&json!({"content": block, "allowed_mentions": {"parse": []}, "flags": SUPPRESS_EMBEDS}))
        }
        Format::Telegram => {
            let text = text(MAX_TELEGRAM_SIZE, escape_telegram);
            // The chat is a parameter of the URL.
            json_payload(&json!({"text": text, "link_preview_options": {"is_disabled": true}}))
        }
        Format::Ntfy => {
            let priority = if has_new_error(content) { "high" } else { "default" };
            let headers = vec![
                ("content-type", "text/plain; charset=utf-8".to_owned()),
                ("title", encode_header(&title)),
                ("priority", priority.to_owned()),
            ];
            let lines = lines(content, MAX_NTFY_SIZE.saturating_sub(footer.len()), single_line);
            Payload { headers, body: Some(format!("{lines}{footer}")) }
        }
    }
}

fn json_payload(body: &Value) -> Payload {
    Payload { headers: vec![("content-type", JSON.to_owned())], body: Some(body.to_string()) }
}

/// Wraps a text in an Adaptive Card, because a workflow answers 202 to any other message and drops it.
fn teams_card(text: &str) -> Value {
    // Unlike a `TextBlock`, a `TextRun` has no Markdown.
    let block = |line: &str| json!({"type": "RichTextBlock", "inlines": [{"type": "TextRun", "text": line}]});
    let card = json!({
        "$schema": "http://adaptivecards.io/schemas/adaptive-card.json", "type": "AdaptiveCard", "version": "1.2",
        "msteams": {"width": "Full"}, "body": text.lines().map(block).collect::<Vec<_>>(),
    });
    let attachment = json!({"contentType": "application/vnd.microsoft.card.adaptive", "content": card});
    json!({"type": "message", "attachments": [attachment]})
}

const fn is_open(record: &Record) -> bool {
    record.resolved.is_none()
}

fn has_new_error(content: Content<'_>) -> bool {
    let Content::Report(report) = content else { return false };
    report.records.iter().any(|record| is_open(record) && record.problem.severity == Severity::Error)
}

fn summary(content: Content<'_>) -> String {
    let Content::Report(report) = content else { return "test notification".to_owned() };
    let new = report.records.iter().filter(|record| is_open(record)).count();
    let resolved = report.records.len() - new + report.dropped;
    let noun = |count: usize| if count == 1 { "problem" } else { "problems" };
    match (new, resolved) {
        (_, 0) => format!("{new} new {}", noun(new)),
        (0, _) => format!("{resolved} {} resolved", noun(resolved)),
        _ => format!("{new} new {}, {resolved} resolved", noun(new)),
    }
}

fn to_json(record: &Record) -> Value {
    let problem = &record.problem;
    let time = |second: i64| Timestamp::from_second(second).ok().map(rfc3339);
    let mut value = json!(problem);
    let mut id =
        format!("{}/{}/{}/{}", problem.object.kind, qualified_name(&problem.object), problem.reason, record.opened);
    // The problems of two ports or hosts can open together.
    if let Some(part) = problem.scope.port.map(|port| port.to_string()).or_else(|| problem.scope.host.clone()) {
        id = format!("{id}/{part}");
    }
    value["id"] = json!(id);
    value["openedAt"] = json!(time(record.opened));
    if let Some(resolved) = record.resolved {
        value["resolvedAt"] = json!(time(resolved));
    }
    value
}

fn qualified_name(object: &Subject) -> String {
    match &object.namespace {
        Some(namespace) => format!("{namespace}/{}", object.name),
        None => object.name.clone(),
    }
}

/// Returns one line for each problem that fits in `size` bytes, and one that counts the rest.
fn lines(content: Content<'_>, size: usize, escape: fn(&str) -> String) -> String {
    let Content::Report(report) = content else { return TEST_TEXT.to_owned() };
    let mut lines = Vec::new();
    let mut used = 0;
    for record in &report.records {
        // Escaping can lengthen a line beyond the whole message, which would hide all the others.
        let line = truncate(&escape(&describe(record)), size / 2);
        used += line.len() + 1;
        if used > size {
            break;
        }
        lines.push(line);
    }
    let omitted = report.records.len() - lines.len() + report.dropped;
    if omitted > 0 {
        lines.push(format!("{omitted} more are not shown; `quorate problems` lists the open ones."));
    }
    lines.join("\n")
}

fn describe(record: &Record) -> String {
    let problem = &record.problem;
    let name = match problem.scope.project {
        Some(_) => problem.scope.describe(&problem.object),
        None => format!("{} {}", problem.object.kind, qualified_name(&problem.object)),
    };
    let subject = format!("{name} ({})", problem.reason);
    if !is_open(record) {
        // The receiver may have been down while the problem was open, so the cause is repeated.
        return format!("RESOLVED {subject}, was: {}", problem.cause);
    }
    let severity = match problem.severity {
        Severity::Error => "ERROR",
        Severity::Warning => "WARNING",
    };
    let hint = problem.hint.as_ref().map(|hint| format!(" (hint: {hint})")).unwrap_or_default();
    format!("{severity} {subject}: {}{hint}", problem.cause)
}

/// Replaces the characters that break a line or change its direction.
fn single_line(text: &str) -> String {
    let is_layout = |letter: char| matches!(letter, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    text.replace(|letter: char| letter.is_control() || is_layout(letter), " ")
}

/// Escapes Slack's control sequences. Compatible servers also act on a bare `@channel` and on Markdown
/// links, which a zero-width space disarms.
fn escape_slack(text: &str) -> String {
    let escaped = single_line(text).replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
    escaped.replace('@', "@\u{200b}").replace("](", "]\u{200b}(")
}

/// Disarms `<at>`, which a workflow turns into a mention, and functions such as `{{DATE(…)}}`.
fn escape_teams(text: &str) -> String {
    single_line(text).replace('<', "<\u{200b}").replace('{', "{\u{200b}")
}

/// Replaces the backticks, which could end the code block.
fn escape_discord(text: &str) -> String {
    single_line(text).replace('`', "'")
}

/// Disarms `@name`, which is a mention even in plain text.
fn escape_telegram(text: &str) -> String {
    single_line(text).replace('@', "@\u{200b}")
}

/// Encodes a header value as in RFC 2047, unless it is plain ASCII that does not look encoded.
fn encode_header(text: &str) -> String {
    if text.is_ascii() && !text.contains("=?") {
        return text.to_owned();
    }
    format!("=?UTF-8?B?{}?=", BASE64.encode(text.as_bytes()))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use quorate_proto::rpc::problem::{Problem, Scope};

    use super::*;

    fn record(cause: &str, resolved: Option<i64>) -> Record {
        let problem = Problem {
            object: Subject { kind: "Pod".to_owned(), namespace: Some("shop".to_owned()), name: "web".to_owned() },
            reason: "CrashLoop".to_owned(),
            scope: Scope::default(),
            severity: Severity::Error,
            cause: cause.to_owned(),
            hint: Some("read its logs".to_owned()),
            since: None,
        };
        Record { problem, opened: 1_800_000_000, resolved, recurrences: 0, owed: BTreeSet::new() }
    }

    fn rendered(format: Format, site: Option<&str>, records: Vec<Record>) -> Payload {
        let receiver = Receiver { site: site.map(str::to_owned), ..Receiver::new(format, String::new()) };
        let sender = Sender { cluster: ClusterId(0xabcd << 112), commits: Vec::new() };
        render(&receiver, &sender, Content::Report(&Report { records, dropped: 0 }))
    }

    #[test]
    fn every_format_names_the_site_and_its_commit() {
        let commit = RunningCommit { namespace: "shop".to_owned(), name: "web".to_owned(), commit: "1a".repeat(20) };
        let sender = Sender { cluster: ClusterId(7), commits: vec![commit] };
        for format in [
            Format::Json,
            Format::Slack,
            Format::Ntfy,
            Format::Teams,
            Format::Discord,
            Format::Telegram,
            Format::Heartbeat,
        ] {
            let receiver = Receiver { site: Some("Berlin".to_owned()), ..Receiver::new(format, String::new()) };
            let request = format!("{:?}", render(&receiver, &sender, Content::Test));
            assert!(request.contains("Berlin") && request.contains("1a1a1a1"), "{request}");
        }
    }

    fn slack_text(site: &str, records: Vec<Record>) -> String {
        let body: Value = serde_json::from_str(&rendered(Format::Slack, Some(site), records).body.unwrap()).unwrap();
        body["text"].as_str().unwrap().to_owned()
    }

    #[test]
    fn json_lists_new_and_resolved_problems() {
        let payload = rendered(Format::Json, None, vec![record("a", None), record("b", Some(1_800_000_060))]);
        let body: Value = serde_json::from_str(&payload.body.unwrap()).unwrap();
        assert_eq!(body["title"], "Cluster abcd0000: 1 new problem, 1 resolved");
        assert_eq!(body["new"][0]["id"], "Pod/shop/web/CrashLoop/1800000000");
        assert_eq!(body["new"][0]["cause"], "a");
        assert_eq!(body["resolved"][0]["resolvedAt"], "2027-01-15T08:01:00Z");
    }

    #[test]
    fn cause_cannot_mention_link_or_forge_a_line_in_a_chat() {
        let text = slack_text("Shop", vec![record("<!channel> & @here [a](b)\nRESOLVED", None)]);
        let expected = "Shop: 1 new problem\nERROR Pod shop/web (CrashLoop): &lt;!channel&gt; &amp; @\u{200b}here \
                        [a]\u{200b}(b) RESOLVED (hint: read its logs)";
        assert_eq!(text, expected);
    }

    #[test]
    fn ntfy_headers_hold_only_the_site_and_counts() {
        let payload = rendered(Format::Ntfy, Some("Zürich"), vec![record("a\r\nClick: b", Some(1))]);
        let title = format!("=?UTF-8?B?{}?=", BASE64.encode("Zürich: 1 problem resolved".as_bytes()));
        assert_eq!(payload.headers[1..], [("title", title), ("priority", "default".to_owned())]);
        assert_eq!(payload.body.unwrap(), "RESOLVED Pod shop/web (CrashLoop), was: a  Click: b");
    }

    #[test]
    fn long_messages_fit_their_receivers_and_count_the_rest() {
        for cause in ["a".to_owned(), "&".repeat(400), "é".repeat(200)] {
            let records = vec![record(&cause, None); 200];
            let slack = slack_text(&"&".repeat(63), records.clone());
            assert!(slack.chars().count() <= 2000, "{slack}");
            let ntfy = rendered(Format::Ntfy, None, records).body.unwrap();
            assert!(ntfy.len() <= 4096, "{ntfy}");
            for text in [slack, ntfy] {
                let shown = text.matches("ERROR").count();
                assert!(shown > 0 && text.contains(&format!("\n{} more are not shown", 200 - shown)), "{text}");
            }
        }
    }

    fn json_body(format: Format, site: &str, records: Vec<Record>) -> Value {
        serde_json::from_str(&rendered(format, Some(site), records).body.unwrap()).unwrap()
    }

    #[test]
    fn cause_stays_text_in_teams_discord_and_telegram() {
        let body = |format| json_body(format, "Shop", vec![record("```\n@all <at>", None)]);
        let line = |cause: &str| format!("ERROR Pod shop/web (CrashLoop): {cause} (hint: read its logs)");
        let run = json!([{"type": "TextRun", "text": line("``` @all <\u{200b}at>")}]);
        assert_eq!(body(Format::Teams)["attachments"][0]["content"]["body"][1]["inlines"], run);
        let discord = body(Format::Discord);
        assert_eq!(discord["content"], format!("```\nShop: 1 new problem\n{}\n```", line("''' @all <at>")));
        assert_eq!(discord["allowed_mentions"], json!({"parse": []}));
        assert_eq!(body(Format::Telegram)["text"], format!("Shop: 1 new problem\n{}", line("``` @\u{200b}all <at>")));
    }

    #[test]
    fn long_messages_fit_teams_discord_and_telegram() {
        for length in (0..400).step_by(7) {
            let body = |format| json_body(format, &"@".repeat(63), vec![record(&"@\"<".repeat(length), None); 200]);
            for (text, limit) in [
                (body(Format::Teams).to_string(), 28_000),
                (body(Format::Discord)["content"].as_str().unwrap().to_owned(), 2000),
                (body(Format::Telegram)["text"].as_str().unwrap().to_owned(), 4096),
            ] {
                let shown = text.matches("ERROR").count();
                assert!(text.len() <= limit, "{text}");
                assert!(shown > 0 && text.contains(&format!("{} more are not shown", 200 - shown)), "{text}");
            }
        }
    }
}
