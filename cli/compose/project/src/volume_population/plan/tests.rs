//! Table tests of the plan for one claim.

use quorate_compose::Location;
use serde_json::json;

use super::*;

/// The inputs of a plan for the claim `data`, which the service `db` mounts at `/data`.
struct Case {
    origin: ClaimOrigin,
    claims: Vec<Object>,
    pods: Vec<Object>,
    has_engine_volume: bool,
    import_volumes: bool,
    renew_anon_volumes: bool,
    one_off: Option<&'static str>,
}

fn named() -> Case {
    case(ClaimOrigin::Named { key: "data".to_owned(), engine_name: "shop_data".to_owned() })
}

fn anonymous() -> Case {
    case(ClaimOrigin::Anonymous { service: "db".to_owned() })
}

fn bind(directory: &str) -> Case {
    case(ClaimOrigin::Bind { directory: directory.into() })
}

fn missing_external() -> Case {
    Case { claims: Vec::new(), ..case(ClaimOrigin::External { engine_name: "shop_data".to_owned() }) }
}

fn case(origin: ClaimOrigin) -> Case {
    let claims = vec![claim("", &json!({}))];
    Case {
        origin,
        claims,
        pods: Vec::new(),
        has_engine_volume: false,
        import_volumes: false,
        renew_anon_volumes: false,
        one_off: None,
    }
}

fn claim(volume: &str, annotations: &Value) -> Object {
    let metadata = json!({"name": "data", "annotations": annotations});
    let spec = json!({"volumeName": volume});
    Object::from_value(json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": spec}))
        .unwrap()
}

/// Returns a running pod of a service, which mounts the claim at `path`, if given.
fn pod(service: &str, path: Option<&str>) -> Object {
    let owner = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": service, "uid": "1", "controller": true});
    let labels = json!({PROJECT_LABEL: "shop", SERVICE_LABEL: service});
    let mut spec = json!({"containers": [{"name": service}]});
    if let Some(path) = path {
        spec["containers"][0]["volumeMounts"] = json!([{"name": "data", "mountPath": path}]);
        spec["volumes"] = json!([{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]);
    }
    Object::from_value(json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": format!("{service}-1"), "labels": labels, "ownerReferences": [owner]},
        "spec": spec,
        "status": {"phase": "Running", "containerStatuses": [{"name": service, "state": {"running": {}}}]},
    }))
    .unwrap()
}

fn mount(origin: ClaimOrigin) -> ClaimMount {
    ClaimMount {
        claim: "data".to_owned(),
        copies_image: matches!(origin, ClaimOrigin::Named { .. } | ClaimOrigin::Anonymous { .. }),
        origin,
        container: "db".to_owned(),
        path: "/data".to_owned(),
        sub_path: None,
        location: Location { file: "compose.yaml".into(), line: 4 },
    }
}

impl Case {
    fn bound(self, annotations: &Value) -> Self {
        Self { claims: vec![claim("pvc-1", annotations)], ..self }
    }

    fn populated(self) -> Self {
        self.bound(&json!({POPULATED: "true"}))
    }

    fn interrupted(self, kind: &str) -> Self {
        self.bound(&json!({POPULATION_SOURCE: kind}))
    }

    fn with_pod(mut self, service: &str, path: Option<&str>) -> Self {
        self.pods.push(pod(service, path));
        self
    }

    /// Adds a finished pod of `db` that a workload of the kind `owner` controls.
    fn with_finished_pod(mut self, owner: &str) -> Self {
        let mut finished = pod("db", None);
        let reference = json!({"apiVersion": "v1", "kind": owner, "name": "db", "uid": "1", "controller": true});
        finished.set(&["metadata", "ownerReferences"], json!([reference]));
        let statuses = json!([{"name": "db", "state": {"terminated": {"exitCode": 0}}}]);
        finished.set(&["status"], json!({"phase": "Succeeded", "containerStatuses": statuses}));
        self.pods.push(finished);
        self
    }

    fn in_engine(self) -> Self {
        Self { has_engine_volume: true, ..self }
    }

    fn importing(self) -> Self {
        Self { import_volumes: true, ..self }
    }

    fn renewing(self) -> Self {
        Self { renew_anon_volumes: true, ..self }
    }

    fn for_one_off(self) -> Self {
        Self { one_off: Some("db"), ..self }
    }

    /// Describes the plan's steps, or its error.
    fn outcome(self) -> String {
        let mount = mount(self.origin);
        let project =
            ProjectId { name: "shop".to_owned(), namespace: "shop".to_owned(), engine_name: "shop".to_owned() };
        let engine = EngineVolumes::new(if self.has_engine_volume { "shop_data\n" } else { "" }, Vec::new());
        let facts = Facts {
            project: &project,
            claims: &self.claims,
            pods: &self.pods,
            engine: Some(&engine),
            import_volumes: self.import_volumes,
            renew_anon_volumes: self.renew_anon_volumes,
            one_off: self.one_off,
            directory_exists: |path| path == Path::new("/present"),
        };
        let plan = match decide(&[Target { service: "db", mount: &mount }], &facts) {
            Ok(plan) => plan,
            Err(errors) => return errors[0].to_string(),
        };
        let mut steps = plan.warnings;
        steps.extend(plan.stopped_services.iter().map(|service| format!("stop {service}")));
        steps.extend(plan.replaced_claims.iter().map(|_| "replace".to_owned()));
        steps.extend(plan.abandoned_populations.iter().map(|_| "abandon".to_owned()));
        steps.extend(plan.created_claims.iter().map(|_| "create".to_owned()));
        for population in &plan.populations {
            let condition = if population.is_known_empty || population.is_interrupted { "" } else { " if empty" };
            steps.push(format!("{}{condition}", population.source.kind()));
        }
        steps.join(", ")
    }
}

#[test]
fn claims_are_populated_once_and_data_is_kept() {
    let imported = json!({POPULATED: "true", POPULATION_SOURCE: IMPORT});
    let cases = [
        (named(), "image"),
        (named().populated(), ""),
        (named().bound(&json!({})), "image if empty"),
        (named().bound(&json!({})).with_pod("db", Some("/data")), ""),
        (named().interrupted(IMAGE), "replace, image"),
        (named().populated().renewing(), ""),
        (case(ClaimOrigin::Nfs).interrupted(IMAGE), "abandon"),
        (bind("/present"), "directory"),
        (bind("/missing"), ""),
        (bind("/present").bound(&json!({})), "directory if empty"),
        (bind("/present").populated(), ""),
        (bind("/present").interrupted(DIRECTORY), "replace, directory"),
        (named().in_engine().importing(), "import"),
        (named().in_engine().importing().populated(), "import if empty"),
        (named().in_engine().importing().bound(&imported).with_pod("db", Some("/data")), ""),
        (named().in_engine().interrupted(IMPORT), "replace, import"),
        (missing_external().in_engine().importing(), "create, import"),
        (missing_external().in_engine().interrupted(IMPORT), "import"),
        (anonymous().with_pod("db", None), "container"),
        (anonymous().with_pod("db", None).for_one_off(), ""),
        (anonymous().with_pod("db", None).bound(&json!({})), "container if empty"),
        (anonymous().for_one_off(), "image"),
        (anonymous().with_finished_pod("Job"), "container"),
        (anonymous().with_finished_pod("Job").with_finished_pod("Job"), "container"),
        (anonymous().with_finished_pod("Job").with_pod("db", None), "container"),
        (anonymous().with_finished_pod("Job").populated(), ""),
        (anonymous().with_finished_pod("ReplicaSet"), "image"),
        (anonymous().with_pod("web", None), "image"),
        (anonymous().with_pod("db", None).renewing(), "image"),
        (anonymous().with_pod("db", None).interrupted(CONTAINER), "replace, container"),
        (anonymous().populated().with_pod("db", Some("/data")), ""),
        (anonymous().populated().with_pod("db", Some("/data")).renewing(), "stop db, replace, image"),
    ];
    for (index, (case, expected)) in cases.into_iter().enumerate() {
        assert_eq!(case.outcome(), expected, "case {index}");
    }
}

#[test]
fn hidden_or_endangered_data_is_reported() {
    let cases = [
        (named().in_engine(), "compose.yaml:4: volume data starts without the data of Docker's volume shop_data"),
        (named().importing(), "volume data is not imported: Docker has no volume shop_data"),
        (anonymous().importing(), "Docker has no container of service db with that volume"),
        (missing_external(), "namespace shop has no claim of that name\n  hint: create the PersistentVolumeClaim"),
        (missing_external().in_engine(), "hint: add --import-volumes to copy Docker's volume shop_data"),
        (named().in_engine().importing().populated().with_pod("db", Some("/data")), "pod/db-1 uses it, so it may"),
        (
            named().in_engine().importing().with_pod("db", Some("/data")),
            "pod/db-1 uses it, so it may have data that Docker's volume shop_data would overwrite",
        ),
        (named().interrupted(IMPORT), "its source (import) is not available"),
        (bind("/missing").interrupted(DIRECTORY), "its source (directory) is not available"),
        (anonymous().interrupted(CONTAINER), "its source (container) is not available"),
        (bind("/present").interrupted(DIRECTORY).with_pod("web", Some("/data")), "and pod/web-1 uses it"),
        (anonymous().with_pod("db", None).with_pod("db", None), "2 pods have their own data in /data"),
        (anonymous().with_pod("db", None).interrupted(CONTAINER).for_one_off(), "its data is still in pod/db-1"),
        // The volume comes through `volumes_from`, from a service that is not updated.
        (case(ClaimOrigin::Anonymous { service: "web".to_owned() }).with_pod("web", None), "is still in pod/web-1"),
        (anonymous().populated().with_pod("web", Some("/data")).renewing(), "pod/web-1 uses it too"),
    ];
    for (case, expected) in cases {
        let outcome = case.outcome();
        assert!(outcome.contains(expected), "expected `{expected}` in: {outcome}");
    }
}

#[test]
fn nested_mounts_are_relative_to_the_volume() {
    let mount = mount(anonymous().origin);
    assert_eq!(nested_mounts(&pod("db", Some("/data/photos")), &mount), [PathBuf::from("photos")]);
    assert!(nested_mounts(&pod("db", Some("/database")), &mount).is_empty());
}
