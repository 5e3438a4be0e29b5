//! `quorate notify`: set, show, test and remove the receivers of notifications.
//!
//! The commands only edit the Secret of the settings. A test is requested there too, so that it takes
//! the same path from the leader as a real message.

use std::{
    fs::File,
    io::{self, Read},
    path::Path,
    time::Duration,
};

use quorate_apiserver::notification_settings::{
    self as settings, Format, MAX_CA_SIZE, MAX_RECEIVERS, NAME, NAMESPACE, NotificationSettings, Receiver,
    ReceiverError,
};
use quorate_args::{Notify, ReceiverFormat, SetReceiver};
use quorate_client::{error::CliError, input, output, session::Session};
use quorate_objects::{kinds::SECRETS, meta::age::human_duration, object::Object};
use quorate_problems::notification_state::{STATE_NAME, State, TestResult};
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::Reference,
};
use serde_json::json;

const SET_FAILED: &str = "failed to set the receiver";
const TEST_FAILED: &str = "failed to test notifications";

/// Time for the leader to finish a pass with a slow receiver, and to send the tests in the next.
const TEST_TIMEOUT: Duration = Duration::from_secs(45);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) async fn run(session: &mut Session<'_>, command: Notify, stdin: &mut dyn Read) -> Result<(), CliError> {
    match command {
        Notify::Set(arguments) => set(session, &arguments, stdin).await,
        Notify::Show => show(session).await,
        Notify::Test { name } => test(session, name.as_deref()).await,
        Notify::Remove { name } => remove(session, &name).await,
    }
}

async fn set(session: &mut Session<'_>, arguments: &SetReceiver, stdin: &mut dyn Read) -> Result<(), CliError> {
    let name = arguments.name.as_str();
    settings::check_name(name).map_err(invalid)?;
    let receiver = build_receiver(arguments, stdin)?;
    match get_secret(session, NAME).await? {
        Some(mut secret) => {
            secret.set(&["data", name], receiver.to_data());
            if secret.strings(&["data"]).len() > MAX_RECEIVERS {
                let hint = "remove one with `quorate notify remove NAME`";
                return Err(CliError::usage(SET_FAILED, ReceiverError::Count.to_string(), hint));
            }
            session.replace(&secret).await?;
        }
        None => {
            let metadata = json!({"name": NAME, "namespace": NAMESPACE});
            let data = json!({name: receiver.to_data()});
            let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": data});
            session.create(&secret).await?;
        }
    }
    writeln!(session.console.out, "Receiver {name} is set. Test it with: quorate notify test {name}")?;
    Ok(())
}

fn build_receiver(arguments: &SetReceiver, stdin: &mut dyn Read) -> Result<Receiver, CliError> {
    let format = match arguments.format {
        ReceiverFormat::Json => Format::Json,
        ReceiverFormat::Slack => Format::Slack,
        ReceiverFormat::Ntfy => Format::Ntfy,
        ReceiverFormat::Teams => Format::Teams,
        ReceiverFormat::Discord => Format::Discord,
        ReceiverFormat::Telegram => Format::Telegram,
        ReceiverFormat::Heartbeat => Format::Heartbeat,
    };
    let url = read_setting(arguments.url_file.as_deref(), stdin)?.or_else(|| arguments.url.clone());
    let receiver = Receiver {
        token: read_setting(arguments.token_file.as_deref(), stdin)?,
        ca: read_setting(arguments.ca_file.as_deref(), stdin)?,
        site: arguments.site.clone(),
        interval_seconds: arguments.interval.map(|interval| interval.as_secs()),
        ..Receiver::new(format, url.unwrap_or_default())
    };
    receiver.validate().map_err(invalid)?;
    Ok(receiver)
}

/// Reads a file or standard input, without surrounding whitespace.
fn read_setting(path: Option<&Path>, stdin: &mut dyn Read) -> Result<Option<String>, CliError> {
    let Some(path) = path else { return Ok(None) };
    let text = if path == Path::new("-") { read_text(stdin) } else { File::open(path).and_then(read_text) };
    // The path is not quoted, because a user may have passed the secret itself.
    let text = text.map_err(|error| {
        let hint = "pass the path of a readable UTF-8 file, or - for standard input";
        CliError::usage(SET_FAILED, format!("a file of its settings cannot be read: {error}"), hint)
    })?;
    Ok(Some(text.trim().to_owned()))
}

fn read_text(source: impl Read) -> io::Result<String> {
    let bytes = input::read_limited(source, MAX_CA_SIZE)?;
    if bytes.len() > MAX_CA_SIZE {
        return Err(io::Error::other(format!("it exceeds the limit of {MAX_CA_SIZE} bytes")));
    }
    input::decode(&bytes).ok_or_else(|| io::Error::other("it is not valid UTF-8"))
}

fn invalid(error: ReceiverError) -> CliError {
    CliError::usage(SET_FAILED, error.to_string(), "see `quorate notify set --help`")
}

async fn show(session: &mut Session<'_>) -> Result<(), CliError> {
    let secret = get_secret(session, NAME).await?;
    let settings = secret.as_ref().map(NotificationSettings::parse).unwrap_or_default();
    for (name, error) in &settings.invalid {
        session.warn(&[format!("receiver {name} is invalid: {error}")])?;
    }
    if settings.receivers.is_empty() {
        writeln!(session.console.out, "Notifications are off")?;
        return Ok(());
    }
    let state = get_state(session).await?;
    let now = session.clock.wall().as_second();
    let mut rows = Vec::new();
    for (name, receiver) in &settings.receivers {
        let last_sent = state.receivers.get(name).and_then(|state| state.last_sent);
        let age = last_sent.map(|time| format!("{} ago", human_duration(now.saturating_sub(time).max(0))));
        rows.push(vec![
            name.clone(),
            receiver.format.name().to_owned(),
            human_duration(i64::try_from(receiver.interval().as_secs()).unwrap_or(i64::MAX)),
            state.pending(name).to_string(),
            age.unwrap_or_else(|| "-".to_owned()),
            receiver.site.clone().unwrap_or_else(|| "-".to_owned()),
        ]);
    }
    output::table(&["NAME", "FORMAT", "INTERVAL", "PENDING", "LAST SENT", "SITE"], rows, session.console.out)?;
    Ok(())
}

async fn test(session: &mut Session<'_>, only: Option<&str>) -> Result<(), CliError> {
    let Some(mut secret) = get_secret(session, NAME).await? else { return Err(no_receiver(TEST_FAILED)) };
    let mut receivers = NotificationSettings::parse(&secret).receivers;
    receivers.retain(|name, _| only.is_none_or(|only| only == name.as_str()));
    if receivers.is_empty() {
        return Err(no_receiver(TEST_FAILED));
    }
    let id = session.client.request_id().to_string();
    for (name, receiver) in &mut receivers {
        receiver.test = Some(id.clone());
        secret.set(&["data", name.as_str()], receiver.to_data());
    }
    session.replace(&secret).await?;

    let deadline = session.clock.now() + TEST_TIMEOUT;
    let mut state = get_state(session).await?;
    while receivers.keys().any(|name| test_result(&state, name, &id).is_none()) && session.clock.now() < deadline {
        tokio::time::sleep(POLL_INTERVAL).await;
        state = get_state(session).await?;
    }
    let mut errors = Vec::new();
    for name in receivers.keys() {
        let what = format!("failed to notify the receiver {name}");
        match test_result(&state, name, &id) {
            Some(TestResult { error: None, .. }) => writeln!(session.console.out, "Receiver {name} accepted the test")?,
            Some(TestResult { error: Some(cause), .. }) => {
                let hint = "check its URL and token, that every member can reach it, and `--ca-file` for a private CA";
                errors.push(ApiError::new(Reason::Invalid, what, cause).hint(hint));
            }
            None => {
                let because = format!("the leader reported no result within {} s", TEST_TIMEOUT.as_secs());
                let hint = "`quorate status` shows the leader, its version and its failing tasks";
                errors.push(ApiError::new(Reason::Timeout, what, because).hint(hint));
            }
        }
    }
    CliError::if_any(errors)
}

fn test_result<'a>(state: &'a State, receiver: &str, id: &str) -> Option<&'a TestResult> {
    state.receivers.get(receiver)?.test.as_ref().filter(|result| result.id == id)
}

async fn remove(session: &mut Session<'_>, name: &str) -> Result<(), CliError> {
    let secret = get_secret(session, NAME).await?.filter(|secret| secret.at(&["data", name]).is_some());
    let Some(mut secret) = secret else { return Err(no_receiver("failed to remove the receiver")) };
    secret.unset(&["data", name]);
    session.replace(&secret).await?;
    writeln!(session.console.out, "Receiver {name} is removed")?;
    Ok(())
}

fn no_receiver(what: &str) -> CliError {
    let hint = "`quorate notify show` lists the receivers, and `quorate notify set` adds one";
    ApiError::new(Reason::NotFound, what, "there is no such receiver").hint(hint).into()
}

async fn get_secret(session: &Session<'_>, name: &str) -> Result<Option<Object>, ApiError> {
    let reference =
        Reference { kind: SECRETS.request_name(), namespace: Some(NAMESPACE.to_owned()), name: name.to_owned() };
    session.find_by_reference(reference).await
}

async fn get_state(session: &Session<'_>) -> Result<State, ApiError> {
    let secret = get_secret(session, STATE_NAME).await?;
    Ok(secret.as_ref().and_then(State::parse).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use quorate_client::testing::{MockTransport, changed, objects, run as run_in};
    use quorate_proto::rpc::ChangeKind;

    use super::*;

    fn arguments() -> SetReceiver {
        SetReceiver {
            name: "ops".to_owned(),
            format: ReceiverFormat::Slack,
            url: None,
            url_file: Some("-".into()),
            token_file: None,
            ca_file: None,
            site: None,
            interval: None,
        }
    }

    #[test]
    fn url_file_may_have_a_byte_order_mark_and_a_line_ending() {
        let build = |input: &str| {
            let built = build_receiver(&arguments(), &mut input.as_bytes());
            built.map(|receiver| receiver.url).map_err(|error| error.cause())
        };
        assert_eq!(build("\u{feff}https://hooks.test/a\r\n").as_deref(), Ok("https://hooks.test/a"));
        assert_eq!(build(""), Err(ReceiverError::Url.to_string()));
        assert!(build(&"a".repeat(MAX_CA_SIZE + 1)).unwrap_err().contains("exceeds the limit of 32768 bytes"));
    }

    #[tokio::test]
    async fn set_says_how_to_test_the_receiver() {
        let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": NAME, "namespace": NAMESPACE}});
        let transport = MockTransport::new([
            Ok(vec![objects(std::slice::from_ref(&secret))]),
            changed(ChangeKind::Configured, &secret),
        ]);
        let printed =
            run_in(&transport, async |session| set(session, &arguments(), &mut &b"https://hooks.test/a"[..]).await)
                .await;
        assert_eq!(printed, "Receiver ops is set. Test it with: quorate notify test ops\n");
    }
}
