use super::*;

/// What `kubectl create deployment web --image=nginx --port=80 --replicas=0` sends, without its [`MAGIC`].
const DEPLOYMENT: &[u8] = b"\n\x15\n\x07apps/v1\x12\nDeployment\x12\xb8\x01\n\x1f\n\x03web\x12\0\x1a\0\"\0*\x002\x008\
    \0B\0Z\n\n\x03app\x12\x03web\x12\x86\x01\x08\0\x12\x0c\n\n\n\x03app\x12\x03web\x1al\n\x1c\n\0\x12\0\x1a\0\"\0*\
    \x002\x008\0B\0Z\n\n\x03app\x12\x03web\x12L\x12.\n\x05nginx\x12\x05nginx*\x002\n\n\0\x10\0\x18P\"\0*\0B\0j\0r\0\
    \x80\x01\0\x88\x01\0\x90\x01\0\xa2\x01\0\x1a\x002\0B\0J\0R\0X\0`\0h\0\x82\x01\0\x8a\x01\0\x9a\x01\0\xc2\x01\0\"\
    \x02\n\0(\x008\0\x1a\x0c\x08\0\x10\0\x18\0 \0(\x008\0\x1a\0\"\0";

/// A field of up to 127 bytes, with a number below 16.
fn field(number: u8, held: &[u8]) -> Vec<u8> {
    [[(number << 3) | 2, held.len() as u8].as_slice(), held].concat()
}

/// A body with these fields.
fn body(kind: &str, fields: &[Vec<u8>]) -> Vec<u8> {
    let about = [field(1, b"v1"), field(2, kind.as_bytes())].concat();
    [field(1, &about), field(2, &fields.concat())].concat()
}

#[test]
fn a_deployment_is_read_as_kubectl_was_told_to_make_it() {
    let labels = json!({"app": "web"});
    let container = json!({"name": "nginx", "image": "nginx", "ports": [{"containerPort": 80}]});
    let expected = json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web", "labels": labels},
        "spec": {
            "replicas": 0, "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": {"containers": [container]}},
        },
    });
    assert_eq!(read(DEPLOYMENT), Ok(expected));
}

#[test]
fn zeros_that_somebody_wrote_stay_and_those_of_the_format_go() {
    let sent: [(&str, &[u8], Value); 5] = [
        (
            "secret generic s --from-literal=password=hunter2 --from-literal=empty=",
            b"\n\x0c\n\x02v1\x12\x06Secret\x125\n\x11\n\x01s\x12\0\x1a\0\"\0*\x002\x008\0B\0\x12\t\n\x05empty\x12\0\x12\
              \x13\n\x08password\x12\x07hunter2\x1a\0\x1a\0\"\0",
            json!({"metadata": {"name": "s"}, "data": {"empty": "", "password": "aHVudGVyMg=="}}),
        ),
        (
            "service nodeport web --tcp=80:http",
            b"\n\r\n\x02v1\x12\x07Service\x12k\n\x1f\n\x03web\x12\0\x1a\0\"\0*\x002\x008\0B\0Z\n\n\x03app\x12\x03web\
              \x12D\n\x1e\n\x0780-http\x12\x03TCP\x18P\"\n\x08\x01\x10\0\x1a\x04http(\0\x12\n\n\x03app\x12\x03web\x1a\
              \0\"\x08NodePort:\0B\0R\0Z\0`\0h\0\x1a\x02\n\0\x1a\0\"\0",
            json!({
                "metadata": {"name": "web", "labels": {"app": "web"}},
                "spec": {
                    "type": "NodePort", "selector": {"app": "web"},
                    "ports": [{"name": "80-http", "protocol": "TCP", "port": 80, "targetPort": "http"}],
                },
            }),
        ),
        (
            "quota q --hard=cpu=1,pods=2",
            b"\n\x13\n\x02v1\x12\rResourceQuota\x120\n\x11\n\x01q\x12\0\x1a\0\"\0*\x002\x008\0B\0\x12\x19\n\n\n\x03cpu\
              \x12\x03\n\x011\n\x0b\n\x04pods\x12\x03\n\x012\x1a\0\x1a\0\"\0",
            json!({"metadata": {"name": "q"}, "spec": {"hard": {"cpu": "1", "pods": "2"}}}),
        ),
        (
            "pdb web --selector=app=web --min-available=0",
            b"\n \n\tpolicy/v1\x12\x13PodDisruptionBudget\x129\n\x13\n\x03web\x12\0\x1a\0\"\0*\x002\x008\0B\0\x12\x16\n\
              \x06\x08\0\x10\0\x1a\0\x12\x0c\n\n\n\x03app\x12\x03web\x1a\n\x08\0\x18\0 \0(\x000\0\x1a\0\"\0",
            json!({
                "metadata": {"name": "web"},
                "spec": {"minAvailable": 0, "selector": {"matchLabels": {"app": "web"}}},
                "status": {"disruptionsAllowed": 0, "currentHealthy": 0, "desiredHealthy": 0, "expectedPods": 0},
            }),
        ),
        (
            "priorityclass low --value=0 --description=d",
            b"\n%\n\x14scheduling.k8s.io/v1\x12\rPriorityClass\x122\n\x13\n\x03low\x12\0\x1a\0\"\0*\x002\x008\0B\0\x10\
              \0\x18\0\"\x01d*\x14PreemptLowerPriority\x1a\0\"\0",
            json!({
                "metadata": {"name": "low"}, "value": 0, "description": "d",
                "preemptionPolicy": "PreemptLowerPriority",
            }),
        ),
    ];
    for (command, body, expected) in sent {
        let mut object = read(body).unwrap();
        object.as_object_mut().unwrap().retain(|name, _| name != "apiVersion" && name != "kind");
        assert_eq!(object, expected, "kubectl create {command}");
    }
}

#[test]
fn a_pod_has_its_volumes_probes_and_times_where_json_has_them() {
    let metadata = [field(1, b"web"), field(8, b"\x08\x3c\x10\0")].concat();
    let volume = [field(1, b"data"), field(2, &field(2, b""))].concat();
    let probe = field(1, &field(2, &field(2, b"\x08\x01\x1a\x04http")));
    let container = [field(1, b"web"), field(10, &probe)].concat();
    let pod = body("Pod", &[field(1, &metadata), field(2, &[field(1, &volume), field(2, &container)].concat())]);
    let expected = json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": "web", "creationTimestamp": "1970-01-01T00:01:00Z"},
        "spec": {
            "volumes": [{"name": "data", "emptyDir": {}}],
            "containers": [{"name": "web", "livenessProbe": {"httpGet": {"port": "http"}}}],
        },
    });
    assert_eq!(read(&pod), Ok(expected));
}

#[test]
fn an_older_version_is_read_by_its_own_fields() {
    // kubectl autoscale deployment web --min=1 --max=3 --cpu-percent=50, of 1.32
    let body = b"\n)\n\x0eautoscaling/v1\x12\x17HorizontalPodAutoscaler\x12?\n\x13\n\x03web\x12\0\x1a\0\"\0*\x002\x008\
        \0B\0\x12\"\n\x1a\n\nDeployment\x12\x03web\x1a\x07apps/v1\x10\x01\x18\x03 2\x1a\x04\x18\0 \0\x1a\0\"\0";
    let target = json!({"kind": "Deployment", "name": "web", "apiVersion": "apps/v1"});
    let expected = json!({
        "scaleTargetRef": target, "minReplicas": 1, "maxReplicas": 3, "targetCPUUtilizationPercentage": 50,
    });
    assert_eq!(read(body).unwrap()["spec"], expected);
}

#[test]
fn to_delete_at_once_and_to_scale_to_nothing_are_zeros_that_count() {
    let options = read(&body("DeleteOptions", &[b"\x08\0".to_vec(), field(4, b"Background")])).unwrap();
    assert_eq!(options["gracePeriodSeconds"], 0);
    assert_eq!(options["propagationPolicy"], "Background");
    let scale = read(&body("Scale", &[field(2, b"\x08\0")])).unwrap();
    assert_eq!(scale["spec"], json!({"replicas": 0}));
}

#[test]
fn what_a_newer_client_says_is_refused_unless_it_says_nothing() {
    let namespace = |news: &[u8]| read(&body("Namespace", &[field(1, &field(1, b"shop")), news.to_vec()]));
    assert_eq!(namespace(&field(9, b"")), namespace(b""));
    assert_eq!(namespace(b"\x48\0"), namespace(b""));
    let refusal = namespace(&field(9, b"new")).unwrap_err().refusal;
    assert_eq!(refusal.because, "its body has field 9 of Namespace, which is newer than this cluster");
    assert!(read(&body("Gizmo", &[])).unwrap_err().refusal.because.starts_with("`Gizmo` is no kind"));
}

#[test]
fn a_body_that_is_cut_off_or_damaged_harms_nobody() {
    assert!(read(&DEPLOYMENT[..DEPLOYMENT.len() - 20]).is_err());
    for end in 0..DEPLOYMENT.len() {
        let _whatever = read(&DEPLOYMENT[..end]);
    }
    for (at, bit) in (0..DEPLOYMENT.len()).flat_map(|at| (0..8).map(move |bit| (at, bit))) {
        let mut damaged = DEPLOYMENT.to_vec();
        damaged[at] ^= 1 << bit;
        let _whatever = read(&damaged);
    }
}

/// The fields of a type as JSON has them, each with its type.
fn fields(name: &str) -> BTreeMap<&'static str, String> {
    let fields = TYPES.get(name).into_iter().flat_map(BTreeMap::values);
    fields
        .flat_map(|field| match &field.type_ {
            Type::Object(inner) if field.name == "-" => self::fields(inner),
            type_ => BTreeMap::from([(field.name, type_.to_string())]),
        })
        .collect()
}

#[test]
fn every_field_of_every_kind_can_be_sent() {
    let (mut name, mut known) = ("", BTreeMap::new());
    let mut missing = Vec::new();
    for line in
        include_str!("../../../../../proto/objects/src/schema/fields.txt").lines().filter(|line| !line.starts_with('#'))
    {
        let Some(line) = line.strip_prefix("  ") else {
            (name, known) = (line, fields(line));
            continue;
        };
        let (field, rest) = line.split_once(' ').unwrap();
        // What an object is stands beside it.
        let is_beside = ["apiVersion", "kind"].contains(&field) && known.contains_key("metadata");
        if !is_beside && known.get(field).map(String::as_str) != rest.split(' ').next() {
            missing.push(format!("{name}.{field}"));
        }
    }
    assert!(known.len() > 1, "the table of the schema was not read");
    assert!(missing.is_empty(), "run tools/schema/protobuf with a `kubectl` that knows {missing:?}");
}

#[test]
fn no_type_contains_itself() {
    fn look(name: &'static str, within: &mut Vec<&'static str>) {
        assert!(!within.contains(&name), "{name} is in {within:?}");
        within.push(name);
        for field in TYPES[name].values() {
            let mut type_ = &field.type_;
            while let Type::List(inner) | Type::Map(inner) = type_ {
                type_ = inner;
            }
            if let Type::Object(inner) = type_ {
                look(inner, within);
            }
        }
        within.pop();
    }
    for name in TYPES.keys() {
        look(name, &mut Vec::new());
    }
}
