//! Fuzz targets for the readers of manifests, env files, versions, container options, iSCSI portals
//! and backup annotations.
//!
//! `make fuzz` runs libFuzzer on these targets. The unit tests run each one on its seeds, on
//! mutations of them and on the regression corpus. A target panics only on a bug.

use serde_json::json;

use crate::{
    disk::Portal,
    env_file, manifest,
    pod::container_options::{PodDefinition, PodOptions},
    release::Release,
    volume_backup::{self, COMMAND, FREEZE_LIMIT, ScheduleSettings},
};

/// Reads a text as each backup annotation. None may be dropped without an error.
pub fn read_backup_annotation(bytes: &[u8]) {
    let text: &str = &String::from_utf8_lossy(bytes);
    let settings = ScheduleSettings::parse(Some(text), Some(text));
    assert!(settings.every.is_some() || !settings.errors.is_empty());
    let annotations = json!({COMMAND: text, FREEZE_LIMIT: text});
    let spec = json!({});
    let pod = PodDefinition { metadata_path: "metadata", annotation: None, annotations: &annotations, spec: &spec };
    assert!(!volume_backup::check_pod(pod).is_empty(), "no text is both a command and a duration");
}

/// Returns valid backup annotations for the seed corpus.
#[must_use]
pub fn backup_annotation_seeds() -> Vec<Vec<u8>> {
    vec!["1d2h3m4s".into(), "never".into(), "28".into(), r#"["sh", "-c", "sync"]"#.into()]
}

/// Reads the release of a version. It must round-trip, whatever build follows it.
pub fn read_version(bytes: &[u8]) {
    let version = String::from_utf8_lossy(bytes);
    let release = Release::parse(&version);
    assert_eq!(Release::parse(&format!("{version}+ab")), release, "a build must not change the release");
    if let Some(release) = release {
        assert_eq!(Release::parse(&release.to_string()), Some(release));
    }
}

/// Returns valid versions for the seed corpus.
#[must_use]
pub fn version_seeds() -> Vec<Vec<u8>> {
    vec!["v0.3.0+8cc39183b0dd".into(), "1.20.4294967295-rc.1".into()]
}

/// Reads a manifest. `check` must agree with `apply`, and every object must round-trip as JSON.
pub fn read_manifest(bytes: &[u8]) {
    let (objects, reports) = (manifest::read(bytes, "fuzz"), manifest::survey(bytes, "fuzz"));
    let passes_check = reports.is_ok_and(|reports| reports.iter().all(|report| report.survey.errors.is_empty()));
    assert_eq!(objects.is_ok(), passes_check, "`read` and `survey` must agree");
    match objects {
        Ok(objects) => {
            for found in objects {
                let again = manifest::read(&found.object.to_string(), "again");
                let same = again.as_ref().is_ok_and(|again| again.len() == 1 && again[0].object == found.object);
                assert!(same, "{} was read back as {again:?}", found.object);
            }
        }
        Err(error) => assert!(error.to_api_error("apply").because.starts_with("fuzz:"), "{error}"),
    }
}

/// Returns valid manifests for the seed corpus.
#[must_use]
pub fn manifest_seeds() -> Vec<Vec<u8>> {
    let yaml = "\
apiVersion: v1
kind: PodList
items:
- metadata: {name: web, labels: &labels {app: 'web', tier: }, annotations: {<<: *labels, note: \"it\\'s
 here\"}}# pod
  spec:
    containers:
    - name: !!str web
      args: [
\tcat, -]
      resources: {limits: {cpu: 0.5, memory: 0x400}}
--- # next
apiVersion: v1
kind: ConfigMap
metadata: {name: settings}
data:
  motd: |
    Grüezi
  folded: \"one
two\"
";
    let json = r#"{"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "a"}, "stringData": {"k": "\u00e9\n"}}"#;
    let utf16 = "\u{feff}".encode_utf16().chain(yaml.encode_utf16()).flat_map(u16::to_le_bytes).collect();
    vec![yaml.into(), json.repeat(2).into(), utf16]
}

/// Reads an env file. Every variable must appear in the file exactly as it was parsed.
pub fn read_env_file(bytes: &[u8]) {
    let Ok(variables) = env_file::parse(bytes) else { return };
    let text = str::from_utf8(bytes);
    for env_file::Variable { name, value } in variables {
        let line = value.map_or_else(|| name.to_owned(), |value| format!("{name}={value}"));
        assert!(!line.contains('\n') && text.is_ok_and(|text| text.contains(&line)), "{line:?} is not in the file");
    }
}

/// Returns valid env files for the seed corpus.
#[must_use]
pub fn env_file_seeds() -> Vec<Vec<u8>> {
    vec!["\u{feff}# database\r\nHOST=db \r\n\n  CITY=\"Zürich\"\nUSER\n".into()]
}

/// Reads container options. Valid ones must round-trip, and name no sysctl outside `/proc/sys`.
pub fn read_container_options(bytes: &[u8]) {
    let Ok(options) = PodOptions::parse(Some(&String::from_utf8_lossy(bytes))) else { return };
    assert!(options.sysctls.keys().all(|name| !name.contains('/') && !name.contains("..")));
    let written = options.to_annotation();
    assert_eq!(PodOptions::parse(written.as_deref()).map(|again| again.to_annotation()), Ok(written));
}

/// Returns valid container options for the seed corpus.
#[must_use]
pub fn container_options_seeds() -> Vec<Vec<u8>> {
    let options = r#"{"hostname": "mail", "domainname": "example.com", "sysctls": {"net.ipv4.ip_forward": "1"},
        "dnsServers": ["192.0.2.1", "::1"], "containers": {"web": {"user": "unit:0", "groups": ["video"],
        "devices": [{"hostPath": "/dev/dri", "containerPath": "/dev/dri", "permissions": "rwm"}],
        "deviceCgroupRules": ["c 188:* rmw"], "ulimits": {"nofile": {"soft": 1, "hard": -1}}, "pidsLimit": 9,
        "staysCompleted": true}}}"#;
    vec![options.into()]
}

/// Reads an iSCSI portal. A valid one must round-trip, and be neither an option, a path nor a list.
pub fn read_portal(bytes: &[u8]) {
    let Some(portal) = Portal::parse(&String::from_utf8_lossy(bytes)) else { return };
    let written = portal.to_string();
    assert!(!written.starts_with(['-', '.', ':']), "{written}");
    assert!(written.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-:[]".contains(&byte)), "{written}");
    assert_eq!(Portal::parse(&written), Some(portal));
}

/// Returns valid portals for the seed corpus.
#[must_use]
pub fn portal_seeds() -> Vec<Vec<u8>> {
    let portals = ["10.0.0.1", "10.0.0.1:860", "san-1.example.com:3260", "fd00:0::1", "[::ffff:10.0.0.1]:860"];
    portals.into_iter().map(Vec::from).collect()
}

#[cfg(test)]
mod tests;
