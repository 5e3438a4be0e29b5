use std::collections::BTreeMap;

use super::*;

mod write_back;

/// Request body of `kubectl create deployment web --image=nginx --port=80
/// --replicas=0`, without the [`MAGIC`] prefix.
const DEPLOYMENT: &[u8] = b"\n\x15\n\x07apps/v1\x12\nDeployment\x12\xb8\x01\n\x1f\n\x03web\x12\0\x1a\0\"\0*\x002\x008\
    \0B\0Z\n\n\x03app\x12\x03web\x12\x86\x01\x08\0\x12\x0c\n\n\n\x03app\x12\x03web\x1al\n\x1c\n\0\x12\0\x1a\0\"\0*\
    \x002\x008\0B\0Z\n\n\x03app\x12\x03web\x12L\x12.\n\x05nginx\x12\x05nginx*\x002\n\n\0\x10\0\x18P\"\0*\0B\0j\0r\0\
    \x80\x01\0\x88\x01\0\x90\x01\0\xa2\x01\0\x1a\x002\0B\0J\0R\0X\0`\0h\0\x82\x01\0\x8a\x01\0\x9a\x01\0\xc2\x01\0\"\
    \x02\n\0(\x008\0\x1a\x0c\x08\0\x10\0\x18\0 \0(\x008\0\x1a\0\"\0";

/// Encodes a length-delimited field of up to 127 bytes. The field number must be below 16.
fn field(number: u8, payload: &[u8]) -> Vec<u8> {
    [[(number << 3) | 2, payload.len() as u8].as_slice(), payload].concat()
}

/// Encodes a request body of the given kind from its fields.
fn body(kind: &str, fields: &[Vec<u8>]) -> Vec<u8> {
    let type_meta = [field(1, b"v1"), field(2, kind.as_bytes())].concat();
    [field(1, &type_meta), field(2, &fields.concat())].concat()
}

#[test]
fn decodes_kubectl_create_deployment() {
    let labels = json!({"app": "web"});
    let container = json!({"name": "nginx", "image": "nginx", "ports": [{"containerPort": 80}]});
    let expected = json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web", "labels": labels},
        "spec": {
            "replicas": 0, "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": {"containers": [container]}},
        },
    });
    assert_eq!(decode(DEPLOYMENT), Ok(expected));
}

#[test]
fn keeps_explicit_zeros_and_drops_default_zeros() {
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
        let mut object = decode(body).unwrap();
        object.as_object_mut().unwrap().retain(|name, _| name != "apiVersion" && name != "kind");
        assert_eq!(object, expected, "kubectl create {command}");
    }
}

#[test]
fn decodes_pod_volumes_probes_and_timestamps() {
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
    assert_eq!(decode(&pod), Ok(expected));
}

#[test]
fn decodes_older_version_with_its_own_schema() {
    // Sent by kubectl 1.32: `kubectl autoscale deployment web --min=1 --max=3 --cpu-percent=50`.
    let body = b"\n)\n\x0eautoscaling/v1\x12\x17HorizontalPodAutoscaler\x12?\n\x13\n\x03web\x12\0\x1a\0\"\0*\x002\x008\
        \0B\0\x12\"\n\x1a\n\nDeployment\x12\x03web\x1a\x07apps/v1\x10\x01\x18\x03 2\x1a\x04\x18\0 \0\x1a\0\"\0";
    let target = json!({"kind": "Deployment", "name": "web", "apiVersion": "apps/v1"});
    let expected = json!({
        "scaleTargetRef": target, "minReplicas": 1, "maxReplicas": 3, "targetCPUUtilizationPercentage": 50,
    });
    assert_eq!(decode(body).unwrap()["spec"], expected);
}

#[test]
fn keeps_zero_grace_period_and_zero_replicas() {
    let options = decode(&body("DeleteOptions", &[b"\x08\0".to_vec(), field(4, b"Background")])).unwrap();
    assert_eq!(options["gracePeriodSeconds"], 0);
    assert_eq!(options["propagationPolicy"], "Background");
    let scale = decode(&body("Scale", &[field(2, b"\x08\0")])).unwrap();
    assert_eq!(scale["spec"], json!({"replicas": 0}));
}

#[test]
fn rejects_unknown_field_unless_zero() {
    let namespace = |extra: &[u8]| decode(&body("Namespace", &[field(1, &field(1, b"shop")), extra.to_vec()]));
    assert_eq!(namespace(&field(9, b"")), namespace(b""));
    assert_eq!(namespace(b"\x48\0"), namespace(b""));
    let error = namespace(&field(9, b"new")).unwrap_err().error;
    assert_eq!(error.because, "the request body sets field 9 of Namespace, which is newer than this cluster");
    assert!(decode(&body("Gizmo", &[])).unwrap_err().error.because.starts_with("kind `Gizmo` is not supported"));
}

#[test]
fn truncated_or_corrupt_body_does_not_panic() {
    assert!(decode(&DEPLOYMENT[..DEPLOYMENT.len() - 20]).is_err());
    for end in 0..DEPLOYMENT.len() {
        let _result = decode(&DEPLOYMENT[..end]);
    }
    for (at, bit) in (0..DEPLOYMENT.len()).flat_map(|at| (0..8).map(move |bit| (at, bit))) {
        let mut corrupt = DEPLOYMENT.to_vec();
        corrupt[at] ^= 1 << bit;
        let _result = decode(&corrupt);
    }
}

/// Returns the JSON field names of a type, each with its type.
fn fields(name: &str) -> BTreeMap<&'static str, String> {
    let fields = go_types::fields(name).into_iter().flat_map(BTreeMap::values);
    fields
        .flat_map(|field| match &field.type_ {
            FieldType::Object(inner) if field.name == "-" => self::fields(inner),
            type_ => BTreeMap::from([(field.name, type_.to_string())]),
        })
        .collect()
}

#[test]
fn protobuf_table_covers_every_schema_field() {
    let (mut name, mut known) = ("", BTreeMap::new());
    let mut missing = Vec::new();
    for line in include_str!("../../../../../../proto/schema/src/schema/fields.txt")
        .lines()
        .filter(|line| !line.starts_with('#'))
    {
        let Some(line) = line.strip_prefix("  ") else {
            (name, known) = (line, fields(line));
            continue;
        };
        let (field, rest) = line.split_once(' ').unwrap();
        // `apiVersion` and `kind` are sent in the envelope, not in the object.
        let is_in_envelope = ["apiVersion", "kind"].contains(&field) && known.contains_key("metadata");
        // Free-form JSON can be a message on the wire.
        let matches = |type_: &String| rest.split(' ').next().is_some_and(|own| own == "any" || own == type_);
        if !is_in_envelope && !known.get(field).is_some_and(matches) {
            missing.push(format!("{name}.{field}"));
        }
    }
    assert!(known.len() > 1, "failed to parse the schema table");
    assert!(missing.is_empty(), "run tools/schema/generate with a `kube-apiserver` that supports {missing:?}");
}

#[test]
fn decodes_custom_resource_schema() {
    use quorate_proto::codec::protobuf::put_bytes;
    let long = |number, payload: &[u8]| {
        let mut message = Vec::new();
        put_bytes(&mut message, number, payload);
        message
    };
    let decode_schema = |schema: &[u8]| {
        let definition = long(2, &long(7, &long(4, &long(1, schema))));
        let type_meta = [field(1, b"apiextensions.k8s.io/v1"), field(2, b"CustomResourceDefinition")].concat();
        let object = decode(&[field(1, &type_meta), long(2, &definition)].concat());
        object.map(|object| object["spec"]["versions"][0]["schema"]["openAPIV3Schema"].clone())
    };
    let item = [field(5, b"integer"), field(8, &field(1, b"3")), vec![0x49], 10_f64.to_le_bytes().into()].concat();
    let schema = [field(5, b"array"), long(24, &field(1, &item)), long(30, b"\x08\x01")].concat();
    let items = json!({"type": "integer", "default": 3, "maximum": 10});
    assert_eq!(decode_schema(&schema), Ok(json!({"type": "array", "items": items, "additionalProperties": true})));

    let deep = (0..MAX_DEPTH).fold(Vec::new(), |inner, _| long(28, &inner));
    assert_eq!(decode_schema(&deep).unwrap_err().error.because, "the request body nests more than 100 messages");
}

#[test]
fn encoded_objects_decode_to_the_same_json() {
    let metadata = json!({
        "name": "a", "creationTimestamp": "2027-01-15T08:00:00Z", "labels": {"app": ""},
        "managedFields": [{"manager": "m", "fieldsV1": {"f:spec": {}}}],
    });
    let container = json!({
        "name": "c", "resources": {"limits": {"cpu": "100m"}},
        "livenessProbe": {"tcpSocket": {"port": "http"}}, "readinessProbe": {"tcpSocket": {"port": 80}},
    });
    let schema = json!({
        "type": "object", "maximum": 1.5, "additionalProperties": false, "enum": [1, "a"],
        "properties": {"list": {"items": {"type": "string"}}, "map": {"additionalProperties": {"type": "integer"}}},
    });
    let version = json!({"name": "v1", "served": true, "storage": false, "schema": {"openAPIV3Schema": schema}, "subresources": {"status": {}}});
    for (api_version, kind, field, value) in [
        ("v1", "Pod", "spec", json!({"containers": [container], "priority": -5, "enableServiceLinks": false})),
        ("v1", "Secret", "data", json!({"password": "aHVudGVyMg=="})),
        ("coordination.k8s.io/v1", "Lease", "spec", json!({"renewTime": "2027-01-15T08:00:00.000123Z"})),
        ("authorization.k8s.io/v1", "SubjectAccessReview", "spec", json!({"extra": {"scopes": ["a", "b"]}})),
        ("apiextensions.k8s.io/v1", "CustomResourceDefinition", "spec", json!({"versions": [version]})),
    ] {
        let object = json!({"apiVersion": api_version, "kind": kind, "metadata": metadata, field: value});
        assert_eq!(decode(response::object(&object).strip_prefix(MAGIC).unwrap()), Ok(object));
    }
}
