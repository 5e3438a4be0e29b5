use std::fs;

use super::*;

const FILE: &str = r#"# Zürich
[default-registry]
mirrors = ["Cache.example.com", "http://10.0.0.5:5000/v2/hub/"]

["cache.example.com:443"]
ca_file = "certs/ca.pem"

["old.example.com:5000"]
plain_http = true

["localhost:5001"]
ca_file = "/etc/ca.pem"
"#;

fn parse(bytes: impl AsRef<[u8]>) -> Result<Settings, SettingsError> {
    Settings::parse(Path::new("/etc/quorate/registries.toml"), bytes.as_ref())
}

#[test]
fn mirrors_have_their_own_settings_and_paths() {
    let mirror = |host: &str, repository: &str, transport, ca_file: Option<&str>| Endpoint {
        host: host.to_owned(),
        repository: repository.to_owned(),
        login: None,
        transport,
        falls_back_to_http: false,
        ca_file: ca_file.map(PathBuf::from),
        is_mirror: true,
        is_unrestricted: true,
    };
    let expected = [
        mirror("cache.example.com", "library/web", Transport::Https, Some("/etc/quorate/certs/ca.pem")),
        mirror("10.0.0.5:5000", "hub/library/web", Transport::Http, None),
    ];
    let settings = parse(FILE).unwrap();
    assert_eq!(settings.mirrors(&"web:1".parse().unwrap()), expected);
    assert_eq!(settings.mirrors(&"other.example.com/web:1".parse().unwrap()), []);
}

#[test]
fn only_loopback_registries_without_settings_are_trusted() {
    let settings = parse(FILE).unwrap();
    for (host, transport, falls_back_to_http) in [
        ("localhost:5000", Transport::UnverifiedHttps, true),
        ("127.8.0.1", Transport::UnverifiedHttps, true),
        ("[::1]:5000", Transport::UnverifiedHttps, true),
        ("localhost:5001", Transport::Https, false),
        ("localhost.example.com", Transport::Https, false),
        ("127.0.0.1.example.com", Transport::Https, false),
        ("OLD.example.com:5000", Transport::Http, false),
        ("old.example.com", Transport::Https, false),
    ] {
        let origin = settings.origin(&format!("{host}/web").parse().unwrap());
        assert_eq!((origin.transport, origin.falls_back_to_http), (transport, falls_back_to_http), "{host}");
    }
}

#[test]
fn encoding_and_line_ends_do_not_matter() {
    let windows = format!("\u{feff}{}", FILE.replace('\n', "\r\n"));
    let variants: [Vec<u8>; 5] = [
        windows.clone().into(),
        FILE.replace('\n', "\r").into(),
        windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        windows.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        FILE.chars().map(|character| u8::try_from(character).unwrap()).collect(),
    ];
    for variant in variants {
        assert_eq!(parse(variant).unwrap(), parse(FILE).unwrap());
    }
}

#[test]
fn mistakes_are_reported_with_their_line() {
    for (text, expected) in [
        ("\r\n[registry.example.com]\r\nplain_http = true", ":2: \"registry\" is not a registry: start each table"),
        ("[\"https://a.example/\"]", ":1: \"https://a.example/\" is not a registry"),
        ("mirrors = []", ":1: \"mirrors\" is not a registry"),
        ("[\"a.example\"]\n\ninsecure = true", ":3: unknown field `insecure`, expected one of `mirrors`"),
        ("[\"a.example\"]\nplain_http = \"yes\"", ":2: invalid type"),
        ("[\"a.example\"]\nmirrors = [", ":2: "),
        ("[\"a.example\"]\nplain_http = true\nca_file = \"a\"", ":1: set only one of"),
        ("[\"A.example\"]\n[\"a.example:443\"]", ":2: another table names the same registry"),
        ("[\"a.example\"]\nmirrors = [\n\"ftp://b.example\"]", ":3: a mirror must use HTTPS or HTTP"),
        ("[\"a.example\"]\nmirrors = [\"\"]", ":2: a mirror is invalid"),
        ("[\"a.example\"]\nmirrors = [\"me:secret@b.example\"]", ":2: a mirror cannot have a login"),
    ] {
        let message = parse(text).unwrap_err().to_string();
        assert!(message.starts_with(&format!("/etc/quorate/registries.toml{expected}")), "{message}");
        assert!(!message.contains("secret"), "{message}");
    }
}

#[test]
fn check_reads_the_ca_files() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join(REGISTRIES_FILE);
    check_settings(&path).unwrap();
    fs::write(&path, "[\"a.example\"]\nca_file = \"ca.pem\"").unwrap();
    let message = || check_settings(&path).unwrap_err().to_string();
    assert!(message().starts_with("failed to read the CA certificates in"), "{}", message());
    fs::write(directory.path().join("ca.pem"), "not a certificate").unwrap();
    assert!(message().contains("ca.pem must hold CA certificates"), "{}", message());
    fs::write(&path, vec![b'#'; 2 << 20]).unwrap();
    assert!(message().ends_with("exceeds the limit of 1048576 bytes"), "{}", message());
}
