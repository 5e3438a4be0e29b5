//! Tests of volumes, bind mounts, configs and secrets.

use serde_json::json;

use super::*;
use crate::ClaimOrigin;

fn with_files(keys: &str, files: &[(&str, &str)]) -> Result<Project, String> {
    convert_files(&options(), &[&[("compose.yaml", keys)], files].concat())
}

/// Returns the services that are pinned to the project's node.
fn pinned(services: &str) -> String {
    let project =
        project(&format!("services: {{{}}}\nvolumes: {{x: , y: , z: }}", services.replace('{', "{image: i, ")));
    let is_pinned = |name: &&str| pod(&project, name)["volumes"].to_string().contains("compose-node");
    project.services.iter().map(|service| service.name.as_str()).filter(is_pinned).collect()
}

#[test]
fn services_are_pinned_only_if_no_claim_does_it() {
    assert_eq!(pinned("a: {volumes: ['x:/x', 'y:/y']}, b: {volumes: ['x:/x']}"), "");
    assert_eq!(
        pinned(
            "a: {volumes: ['x:/x']}, b: {volumes: ['y:/y']}, c: {volumes: ['x:/x', 'y:/y']}, d: {volumes: ['z:/z']}"
        ),
        "abc"
    );
    assert_eq!(pinned("a: {volumes: ['/srv/a:/a', 'x:/x']}, b: {volumes: ['x:/x']}"), "ab");
    assert_eq!(pinned("a: {volumes: ['/etc/localtime:/etc/localtime:ro']}"), "");
    let placed = project(&web("volumes: ['/srv:/a']\ndeploy: {placement: {constraints: [node.hostname == n1]}}"));
    assert!(placed.volumes.is_empty() && placed.warnings.is_empty());
}

#[test]
fn directory_becomes_a_secret_with_its_mount_points() {
    let files = [("site/index.html", "<p>é</p>\n"), ("site/img/a b.png", "\u{1}")];
    let project = with_files(&web("volumes: ['./site:/www:ro', /www/cache]"), &files).unwrap();
    let expected = json!({"index.html": "PHA+w6k8L3A+Cg==", "cache_.keep": "", "img_a_b.png": "AQ=="});
    assert_eq!(object(&project, "Secret", "web-site")["data"], expected);
    let paths = pod(&project, "web")["volumes"][0]["secret"]["items"].as_array().unwrap().iter().map(|it| &it["path"]);
    assert_eq!(paths.collect::<Vec<_>>(), ["img/a b.png", "index.html", "cache/.keep"]);
    assert_eq!(project.services[0].claims[0].claim, "web-www-cache");
    assert!(project.warnings.is_empty());
}

#[test]
fn single_file_keeps_its_owner_and_mode() {
    for (file, text) in [("private", "a"), ("prod.env", "A=1"), ("home/key", "-----BEGIN EC PRIVATE KEY-----")] {
        let source = file.strip_prefix("home").map_or(format!("./{file}"), |rest| format!("~{rest}"));
        let project = with_files(&web(&format!("volumes: ['{source}:/a:ro']")), &[(file, text)]).unwrap();
        let volume = &pod(&project, "web")["volumes"][0];
        assert_eq!(volume["secret"]["items"][0]["mode"], if file == "private" { 0o600 } else { 0o644 }, "{file}");
        let annotations = &workload(&project, "web")["spec"]["template"]["metadata"]["annotations"];
        let options: Value =
            serde_json::from_str(annotations["quorate.dev/container-options"].as_str().unwrap()).unwrap();
        assert_eq!(options["fileOwners"][volume["name"].as_str().unwrap()], json!({"uid": 1000, "gid": 100}));
        assert_eq!(container(&project)["volumeMounts"][0]["subPath"], volume["secret"]["items"][0]["path"]);
    }
}

#[test]
fn missing_or_empty_directory_becomes_a_claim() {
    let project = with_files(&web("volumes: ['./data:/a', './logs:/b']"), &[("logs/.gitkeep", "")]).unwrap();
    let claims: Vec<_> = project.volumes.iter().map(|claim| &claim.object["metadata"]["name"]).collect();
    assert_eq!(claims, ["bind-data", "bind-logs"]);
    assert!(project.services[0].claims.iter().all(|mount| !mount.copies_image));
    assert!(project.warnings.is_empty());
    let expected = "this bind mount becomes a volume, which only `quorate compose up` fills from this machine";
    assert_eq!(project.manifest_warnings[0].message, expected);
}

#[test]
fn writable_directory_keeps_its_files_in_objects_that_are_applied_without_up() {
    let project = with_files(&web("volumes: ['./site:/www:z']"), &[("site/index.html", "a")]).unwrap();
    assert!(find(&project, "Secret", "web-site").is_some());
    assert_eq!(warnings(&project), ["compose.yaml:4: this bind mount is copied to the cluster, where it is read-only"]);
}

#[test]
fn claims_know_the_names_of_their_docker_volumes() {
    let text = web("volumes: ['a_b:/a', 'c:/c', 'd:/d']")
        + "name: My_Shop.2\nvolumes: {a_b: , c: {name: own}, d: {external: true}}";
    let project = project(&text);
    assert_eq!(project.engine_name, "my_shop2");
    let named = |key: &str, name: &str| ClaimOrigin::Named { key: key.to_owned(), engine_name: name.to_owned() };
    let origins: Vec<_> = project.services[0].claims.iter().map(|mount| mount.origin.clone()).collect();
    let external = ClaimOrigin::External { engine_name: "d".to_owned() };
    assert_eq!(origins, [named("a_b", "my_shop2_a_b"), named("c", "own"), external]);
}

#[test]
fn invalid_mounts_are_rejected() {
    let large = "a".repeat(1 << 20);
    for (volumes, expected) in [
        ("./large:/a", "large exceeds the limit of 900 KiB or 500 files for a mount from this machine"),
        ("other:/a", "volume `other` is not defined under the top-level `volumes`"),
        ("${EMPTY}:/a", "`volumes` has an empty source"),
        ("a_b:data", "`volumes` has the target `data`, which is not an absolute path below `/`"),
        ("C:\\data:/a", "`volumes` has a Windows path, but nodes run Linux"),
    ] {
        let text = web(&format!("volumes: ['{volumes}']")) + "volumes: {a_b: }";
        assert_eq!(with_files(&text, &[("large", &large)]).unwrap_err(), format!("compose.yaml:4: {expected}"));
    }
    let message = error(&(web("volumes: ['a_b:/a', 'a-b:/b']") + "volumes: {a_b: , a-b: }"));
    assert_eq!(message, "compose.yaml:5: `a-b` and `a_b` both become the volume `a-b`");
}

#[test]
fn volume_definitions_select_the_storage() {
    let source = |definition: &str| {
        let project = project(&(web("volumes: ['v:/v']") + &format!("volumes: {{v: {definition}}}")));
        let kinds: Vec<_> = project.volumes.iter().map(|it| it.object["kind"].as_str().unwrap()).collect();
        format!("{} {}", pod(&project, "web")["volumes"][0], kinds.join(" ")).replace('"', "")
    };
    assert_eq!(source("{external: true, name: my_data}"), "{name:my-data,persistentVolumeClaim:{claimName:my-data}} ");
    assert_eq!(
        source("{driver_opts: {type: tmpfs, o: size=1g}}"),
        "{emptyDir:{medium:Memory,sizeLimit:1Gi},name:tmpfs-v} "
    );
    assert!(source("{driver_opts: {type: none, o: bind, device: /srv}}").starts_with("{hostPath:{path:/srv}"));
    let nfs = source("{driver_opts: {type: nfs, o: 'addr=nas,ro', device: ':/media'}}");
    assert!(nfs.ends_with("{claimName:v}} PersistentVolume PersistentVolumeClaim"), "{nfs}");
}

#[test]
fn secrets_are_mounted_as_files() {
    let text = web("secrets: [a, {source: b, target: key, mode: 0400}, c]")
        + "secrets: {a: {file: a.txt}, b: {environment: SET}, c: {external: true, name: my_c}}";
    let project = with_files(&text, &[("a.txt", "1")]).unwrap();
    let mounts = container(&project)["volumeMounts"].as_array().unwrap().iter().map(|it| &it["mountPath"]);
    assert_eq!(mounts.collect::<Vec<_>>(), ["/run/secrets/a", "/run/secrets/c", "/run/secrets/key"]);
    assert_eq!(object(&project, "Secret", "web-a")["data"], json!({"_a": "MQ=="}));
    let volumes = &pod(&project, "web")["volumes"];
    assert_eq!(
        (&volumes[1]["secret"]["secretName"], &volumes[2]["secret"]["items"][0]["mode"]),
        (&json!("my-c"), &json!(0o400))
    );
}
