//! What is known of a container that the engine could not start.

use super::*;
use crate::runtime::RuntimeError;

#[tokio::test]
async fn a_container_that_the_engine_could_not_start_has_ended_and_says_why() {
    let dir = tempfile::tempdir().unwrap();
    let config = missing(dir.path());
    let web = ContainerSpec { name: "web".into(), ..ContainerSpec::default() };
    let labels = convert::creation(&web, &config, 0, None, vec![]).labels;
    let why = "exec: \"serve\": executable file not found in $PATH";
    let state = json!({"Status": "created", "StartedAt": "0001-01-01T00:00:00Z", "ExitCode": 127, "Error": why});
    let (made, config_of) = ("2026-01-01T00:00:00Z", json!({"Labels": labels}));
    let inspected = json!({"Id": "1f", "Created": made, "State": state, "Config": config_of}).to_string();
    let listed = json!([{"Id": "1f", "State": "created", "Labels": labels}]).to_string();
    let refused = json!({"message": why}).to_string();
    let died = json!({"Type": "container", "Action": "die", "Actor": {"ID": "1f"}}).to_string() + "\n";
    let answers = [
        ("/version", VERSION),
        ("/containers/json", &*listed),
        ("/containers/1f/start", &*refused),
        ("/containers/1f/json", &*inspected),
        ("/events", &*died),
    ];
    let runtime = docker(config.clone());
    let shown = async || runtime.list().await.unwrap().remove(0).state;
    let tried = async {
        let (before, started) = (shown().await, runtime.start("1f").await);
        // An engine may tell of it as of one that ran.
        assert_eq!(runtime.events().await.unwrap().count().await, 1);
        (before, started, shown().await)
    };
    let (before, started, after) = beside(&config, &answers, tried).await;
    assert_eq!((before, started), (State::Created, Err(RuntimeError::Refused(why.to_owned()))));
    let State::Exited { code, message, finished, .. } = &after else { panic!("{after:?}") };
    assert_eq!((*code, message.as_str(), finished.to_string().as_str()), (127, why, made));
}
