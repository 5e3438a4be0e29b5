//! `quorate create`: create objects from manifests, or generate simple ones from arguments as
//! `kubectl` does.
//!
//! The cluster validates a generated object like any manifest.

mod tls_secret;

use std::{
    collections::BTreeMap,
    env,
    fs::File,
    io::Read,
    os::unix::ffi::OsStringExt as _,
    path::{Path, PathBuf},
};

use data_encoding::BASE64;
use quorate_args::{Create, CreateOptions, DataSources, NewObject, NewSecret};
use quorate_client::{
    error::CliError,
    input::{self, read_limited},
    output::object_name,
    session::Session,
};
use quorate_manifest::{
    env_file::{self, Variable},
    manifest::MAX_BYTES,
};
use quorate_objects::{
    kinds::{CRONJOBS, Kind},
    object::Object,
};
use quorate_policy::workload::job;
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::write::WriteOperation,
};
use serde_json::{Value, json};

use crate::{
    apply::{self, WriteMode},
    get,
    resource::targets,
};

const CREATE_FAILED: &str = "failed to create the object";

pub(crate) async fn run(session: &mut Session<'_>, arguments: Create, stdin: &mut dyn Read) -> Result<(), CliError> {
    let Some(new) = arguments.new else {
        return apply::run(session, WriteMode::Create, arguments.manifests, stdin).await;
    };
    let (value, CreateOptions { trial, output }) = new_object(session, new).await?;
    let mut object = Object::from_value(value)
        .map_err(|error| ApiError::new(Reason::BadRequest, CREATE_FAILED, error.to_string()))?;
    if Kind::from_type_meta(object.api_version(), object.kind()).is_some_and(|kind| kind.namespaced) {
        object.set(&["metadata", "namespace"], session.namespace());
    }
    if let (true, Some(output)) = (trial.dry_run, &output) {
        return get::print(session, vec![object], true, output);
    }
    let dry_run = trial.dry_run;
    let done = session.write(WriteOperation::Create(object.to_document()), dry_run).await?;
    session.warn(&done.warnings)?;
    if let Some(output) = output {
        return get::print(session, vec![done.object], true, &output);
    }
    let note = if dry_run { " (dry run)" } else { "" };
    Ok(writeln!(session.console.out, "{} created{note}", object_name(&done.object))?)
}

async fn new_object(session: &mut Session<'_>, new: NewObject) -> Result<(Value, CreateOptions), CliError> {
    Ok(match new {
        NewObject::Namespace { name, making: options } => {
            (json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}}), options)
        }
        NewObject::Configmap(entries) => {
            let mut map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": entries.name}});
            for (key, value) in contents(&entries)? {
                match String::from_utf8(value) {
                    Ok(text) => map["data"][key] = text.into(),
                    Err(error) => map["binaryData"][key] = BASE64.encode(error.as_bytes()).into(),
                }
            }
            (map, entries.making)
        }
        NewObject::Secret(NewSecret::Generic(entries)) => {
            (secret(&entries.name, "Opaque", contents(&entries)?), entries.making)
        }
        NewObject::Secret(NewSecret::Tls { name, cert, key, making: options }) => {
            let pair = tls_secret::check(&read(&cert)?, &read(&key)?).map_err(|error| {
                let because = format!("{} and {}: {error}", cert.display(), key.display());
                ApiError::new(Reason::BadRequest, CREATE_FAILED, because)
            })?;
            session.warn(pair.warning.as_slice())?;
            let data = [("tls.crt".to_owned(), pair.chain.into_bytes()), ("tls.key".to_owned(), pair.key.into_bytes())];
            (secret(&name, "kubernetes.io/tls", data), options)
        }
        NewObject::Secret(NewSecret::DockerRegistry {
            name,
            docker_server,
            docker_username,
            docker_password,
            docker_email,
            making: options,
        }) => {
            let auth = BASE64.encode(format!("{docker_username}:{docker_password}").as_bytes());
            let mut user = json!({"username": docker_username, "password": docker_password, "auth": auth});
            if let Some(email) = docker_email {
                user["email"] = email.into();
            }
            let users = json!({"auths": {docker_server: user}}).to_string().into_bytes();
            (secret(&name, "kubernetes.io/dockerconfigjson", [(".dockerconfigjson".to_owned(), users)]), options)
        }
        NewObject::Job { name, from, making: options } => {
            let (kind, cron) = targets::parse_one(&from)?.require_name("create a job from")?;
            if kind != &CRONJOBS {
                let because = format!("a job can be created only from a cron job, not from a {}", kind.singular);
                return Err(CliError::usage(CREATE_FAILED, because, "use --from=cronjob/NAME"));
            }
            let cron = session.get(kind, &cron, quorate_proto::kv::query::ReadConsistency::Linearizable).await?;
            (job_from_cronjob(&cron, &name), options)
        }
    })
}

/// Builds a job from a cron job's template. The cron job owns it, but it does not block the owner's
/// deletion.
fn job_from_cronjob(cron: &Object, name: &str) -> Value {
    let mut run = job::from_cron_job(cron, name);
    run["metadata"]["annotations"]["cronjob.kubernetes.io/instantiate"] = "manual".into();
    run["metadata"]["ownerReferences"] = json!([{
        "apiVersion": cron.api_version(), "kind": cron.kind(), "name": cron.name(), "uid": cron.uid(), "controller": true,
    }]);
    run
}

fn secret(name: &str, kind: &str, data: impl IntoIterator<Item = (String, Vec<u8>)>) -> Value {
    let data: BTreeMap<String, String> = data.into_iter().map(|(key, value)| (key, BASE64.encode(&value))).collect();
    json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "type": kind, "data": data})
}

/// Collects the data of a config map or secret from all sources.
fn contents(entries: &DataSources) -> Result<BTreeMap<String, Vec<u8>>, ApiError> {
    let mut found: Vec<(String, Vec<u8>)> = Vec::new();
    found.extend(entries.from_literal.iter().map(|(key, value)| (key.clone(), value.clone().into_bytes())));
    for word in &entries.from_file {
        let (key, path) = match word.split_once('=') {
            Some((key, path)) => (key.to_owned(), PathBuf::from(path)),
            None => {
                let path = PathBuf::from(word);
                (path.file_name().unwrap_or_default().to_string_lossy().into_owned(), path)
            }
        };
        found.push((key, read(&path)?));
    }
    for path in &entries.from_env_file {
        let bytes = read(path)?;
        // The parser names the line of an invalid byte.
        let bytes = input::decode(&bytes).map_or(bytes, String::into_bytes);
        let variables =
            env_file::parse(&bytes).map_err(|error| read_error(path, &error.to_string()).hint(error.hint()))?;
        for Variable { name, value } in variables {
            let value = value.map_or_else(|| env::var_os(name).unwrap_or_default().into_vec(), Vec::from);
            found.push((name.to_owned(), value));
        }
    }
    let mut contents = BTreeMap::new();
    for (key, value) in found {
        if contents.contains_key(&key) {
            return Err(ApiError::new(Reason::BadRequest, CREATE_FAILED, format!("duplicate key `{key}`")));
        }
        contents.insert(key, value);
    }
    Ok(contents)
}

/// Reads a file. Stops one byte past the size limit, which is enough to detect an oversized file.
fn read(path: &Path) -> Result<Vec<u8>, ApiError> {
    let read = File::open(path).and_then(|file| read_limited(file, MAX_BYTES));
    let bytes = read.map_err(|error| read_error(path, &error.to_string()))?;
    if bytes.len() > MAX_BYTES {
        let because = format!("the file exceeds the size limit of {MAX_BYTES} bytes (1.5 MiB)");
        return Err(ApiError { reason: Reason::TooLarge, ..read_error(path, &because) });
    }
    Ok(bytes)
}

fn read_error(path: &Path, because: &str) -> ApiError {
    ApiError::new(Reason::BadRequest, CREATE_FAILED, format!("{}: {because}", path.display()))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use quorate_client::testing::{MockTransport, changed, objects};
    use quorate_mesh::WebCertificate;
    use quorate_proto::{clock::Timestamp, rpc::ChangeKind, testing::SeededRandom};

    use super::*;
    use crate::tests::run_with_transport;

    /// Runs a `create` command and returns the object it sent and its output. `cron` is returned
    /// for the cron job lookup.
    async fn run_create(line: &str, cron: Option<&Value>) -> (Value, String) {
        let created = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "made"}});
        let found = cron.map(|cron| Ok(vec![objects(std::slice::from_ref(cron))]));
        let transport = MockTransport::new(found.into_iter().chain([changed(ChangeKind::Created, &created)]));
        let printed = run_with_transport(&transport, line, "").await;
        let Some(WriteOperation::Create(object)) = transport.writes().pop() else { panic!("{printed}") };
        (serde_json::from_slice(&object.0).unwrap(), printed)
    }

    #[tokio::test(start_paused = true)]
    async fn job_from_cronjob_is_owned_by_it() {
        let template = json!({"metadata": {"labels": {"app": "backup"}}, "spec": {"template": {"spec": {}}}});
        let cron = json!({
            "apiVersion": "batch/v1", "kind": "CronJob", "metadata": {"name": "backup", "uid": "u1"},
            "spec": {"schedule": "@daily", "jobTemplate": template},
        });
        let (job, _) = run_create("quorate create job now --from=cronjob/backup", Some(&cron)).await;
        let metadata = &job["metadata"];
        assert_eq!((&metadata["name"], &metadata["namespace"]), (&json!("now"), &json!("default")));
        assert_eq!((&metadata["labels"]["app"], &job["spec"]), (&json!("backup"), &template["spec"]));
        assert_eq!(metadata["ownerReferences"][0]["uid"], "u1");
    }

    #[tokio::test(start_paused = true)]
    async fn env_file_values_are_stored_exactly_or_rejected() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("db.env");
        let line = format!("quorate create secret generic db --from-env-file={}", path.display());
        fs::write(&path, "\u{feff}TOKEN=open sesame \r\nPATH\r\nQUORATE_TEST_UNSET\r\n").unwrap();
        let (secret, _) = run_create(&line, None).await;
        let inherited = BASE64.encode(env::var("PATH").unwrap().as_bytes());
        let expected = json!({"TOKEN": BASE64.encode(b"open sesame "), "PATH": inherited, "QUORATE_TEST_UNSET": ""});
        assert_eq!(secret["data"], expected);
        fs::write(&path, b"\xff\xfeA\0=\0b\0").unwrap();
        assert_eq!(run_create(&line, None).await.0["data"], json!({"A": BASE64.encode(b"b")}));

        for (contents, message) in [
            (
                b"USER=ada\nTOKEN=s\xe9same\n".to_vec(),
                "db.env: invalid UTF-8 at line 2\n  hint: save the file as UTF-8",
            ),
            (b"export TOKEN=sesame\n".to_vec(), "db.env: invalid variable name at line 1\n  hint: write NAME=value"),
            ([&b"TOKEN="[..], &vec![b'x'; MAX_BYTES]].concat(), "db.env: the file exceeds the size limit of 1572864"),
        ] {
            fs::write(&path, contents).unwrap();
            let printed = run_with_transport(&MockTransport::new([]), &line, "").await;
            assert!(printed.contains(message) && !printed.contains("same"), "{printed}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn tls_pair_is_stored_clean_or_refused_with_its_cause() {
        let random = SeededRandom::new(1);
        let pair = WebCertificate::authority(Timestamp::UNIX_EPOCH, &random).unwrap();
        let other = WebCertificate::authority(Timestamp::UNIX_EPOCH, &random).unwrap();
        let directory = tempfile::tempdir().unwrap();
        let chain = directory.path().join("web.crt");
        let key = directory.path().join("web.key");
        let line = format!("quorate create secret tls web --cert={} --key={}", chain.display(), key.display());
        fs::write(&chain, format!("\u{feff}{}", pair.chain.replace('\n', " \r\n  "))).unwrap();
        fs::write(&key, pair.key.as_bytes()).unwrap();
        let (secret, _) = run_create(&line, None).await;
        assert_eq!(secret["data"]["tls.crt"], BASE64.encode(pair.chain.as_bytes()));
        assert_eq!(secret["data"]["tls.key"], BASE64.encode(pair.key.as_bytes()));

        fs::write(&key, other.key.as_bytes()).unwrap();
        let printed = run_with_transport(&MockTransport::new([]), &line, "").await;
        assert!(printed.contains("web.key: the key does not match the certificate"), "{printed}");
    }

    #[tokio::test(start_paused = true)]
    async fn generates_secrets_and_config_maps_from_values_and_files() {
        let line = "quorate create secret docker-registry pull --docker-server=r.example --docker-username=ada \
            --docker-password=x --docker-email=ada@r.example";
        let (secret, printed) = run_create(line, None).await;
        assert!(printed.ends_with("\nsecret/made created\n"), "{printed}");
        let users = BASE64.decode(secret["data"][".dockerconfigjson"].as_str().unwrap().as_bytes()).unwrap();
        let users: Value = serde_json::from_slice(&users).unwrap();
        let ada = json!({"username": "ada", "password": "x", "auth": "YWRhOng=", "email": "ada@r.example"});
        assert_eq!(users["auths"]["r.example"], ada);

        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name).display().to_string();
        fs::write(path("logo"), b"\xff\0").unwrap();
        fs::write(path(".env"), "# shop\nMODE=new\n\nURL=a=b\n").unwrap();
        let line = format!(
            "quorate create cm shop --from-literal=a=1 --from-file={} --from-env-file={}",
            path("logo"),
            path(".env")
        );
        let (map, _) = run_create(&line, None).await;
        assert_eq!(map["data"], json!({"a": "1", "MODE": "new", "URL": "a=b"}));
        assert_eq!(map["binaryData"], json!({"logo": "/wA="}));

        let manifest =
            run_with_transport(&MockTransport::new([]), &format!("{line} --dry-run=client -o name"), "").await;
        assert!(manifest.ends_with("\nconfigmap/shop\n"), "{manifest}");
        let twice = run_with_transport(&MockTransport::new([]), &format!("{line} --from-literal=logo=x"), "").await;
        assert!(twice.contains("duplicate key `logo`"), "{twice}");
    }
}
