//! Container environment variables: literals, ConfigMaps, Secrets, the downward API and service
//! links (pure).
//!
//! Order and rules follow the kubelet (`pkg/kubelet/kubelet_pods.go`): service variables first,
//! then `envFrom`, then `env`. The last definition of a name wins, and `$(NAME)` expands to a
//! variable defined earlier.
//!
//! Invariant: the result depends only on the pod and the snapshot. A missing source produces an
//! error that names it.

use std::{borrow::Cow, collections::BTreeMap};

use quorate_objects::{
    identity::API_SERVICE,
    k8s::api::core::v1::{Container, EnvVarSource, ResourceFieldSelector},
    kinds::SERVICES,
    meta::quantity::Quantity,
    object::Object,
    pod::container_options::COMMAND_SECRET_PREFIX,
    pod::resources::{effective_limit, request},
    snapshot::Snapshot,
};
use quorate_runtime::ProbeHandler;

use crate::{
    Ipv6Config,
    pod::{
        BoundPod,
        cgroup_limits::MachineCapacity,
        expansion::{Allowance, Variables},
        source::{Source, SourceKind},
        source_error::SourceError,
    },
};

/// The keys and values of a Secret.
type Entries = BTreeMap<String, Vec<u8>>;

/// The facts about a pod that are known only after scheduling.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PodLocation<'a> {
    pub(crate) node: &'a str,
    pub(crate) host: &'a str,
    /// The pod IP, or empty if none is assigned yet.
    pub(crate) address: &'a str,
    pub(crate) ipv6: Ipv6Config,
    pub(crate) machine: MachineCapacity,
}

/// Returns the environment variables of a container.
///
/// # Errors
/// Fails if a required source is missing or unsupported, or if the variables exceed the allowance.
pub(crate) fn variables(
    bound: &BoundPod,
    container: &Container,
    snapshot: &Snapshot,
    location: PodLocation<'_>,
    allowance: &mut Allowance,
) -> Result<Variables, SourceError> {
    let namespace = &bound.reference.namespace;
    let too_large = |name: &str, limit| SourceError::VariableTooLarge { name: name.to_owned(), limit };
    let mut known = service_links(bound, snapshot, allowance)?;
    for from in container.env_from.iter().flatten() {
        let source = if let Some(map) = &from.config_map_ref {
            Source::find(SourceKind::ConfigMapVariables, snapshot, namespace, &map.name, map.optional)?
        } else if let Some(secret) = &from.secret_ref {
            Source::find(SourceKind::Secret, snapshot, namespace, &secret.name, secret.optional)?
        } else {
            continue;
        };
        for key in source.keys() {
            let name = format!("{}{key}", from.prefix.as_deref().unwrap_or_default());
            let bytes = source.value(key)?.unwrap_or_default();
            let value = String::from_utf8_lossy(&bytes);
            allowance.charge_variable(&name, value.len()).map_err(|limit| too_large(&name, limit))?;
            known.insert(name, value.into_owned());
        }
    }
    for variable in container.env.iter().flatten() {
        let name = &variable.name;
        let value = match (variable.value.as_deref().unwrap_or_default(), &variable.value_from) {
            ("", Some(source)) => {
                let Some(value) = resolve_value_from(bound, container, snapshot, location, source)? else { continue };
                allowance.charge_variable(name, value.len()).map(|()| value)
            }
            (text, _) => allowance.expand_variable(name, text, &known),
        };
        known.insert(name.clone(), value.map_err(|limit| too_large(name, limit))?);
    }
    Ok(known)
}

/// Applies the option `secretsInCommands` to a probe or a hook of the container `name`.
pub(crate) fn reveal_secrets(handler: &mut ProbeHandler, bound: &BoundPod, name: &str, snapshot: &Snapshot) {
    let ProbeHandler::Exec { command } = handler else { return };
    let options = bound.options.as_ref().ok().and_then(|options| options.containers.get(name));
    let container = bound.spec.containers.iter().find(|container| container.name == name);
    let Some(container) = container.filter(|_| options.is_some_and(|options| options.secrets_in_commands)) else {
        return;
    };
    let mut secrets = Variables::new();
    for variable in container.env.iter().flatten().filter(|it| it.name.starts_with(COMMAND_SECRET_PREFIX)) {
        let Some(key) = variable.value_from.as_ref().and_then(|source| source.secret_key_ref.as_ref()) else {
            continue;
        };
        let secret = Source::find(SourceKind::Secret, snapshot, &bound.reference.namespace, &key.name, None);
        match secret.and_then(|secret| secret.value(&key.key)) {
            Ok(value) => {
                secrets.extend(value.map(|it| (variable.name.clone(), String::from_utf8_lossy(&it).into_owned())));
            }
            Err(error) => tracing::warn!(pod = %bound.reference.name, %error, "a command runs without its secret"),
        }
    }
    // The words have been expanded once already, so their other dollar signs are text.
    let reference = format!("$({COMMAND_SECRET_PREFIX}");
    let escape = |word: &String| word.split(&reference).map(|text| text.replace('$', "$$")).collect::<Vec<_>>();
    let escaped: Vec<String> = command.iter().map(|word| escape(word).join(&reference)).collect();
    match Allowance::among(1).expand_words(Some(&escaped), &secrets) {
        Ok(words) => *command = words,
        Err(error) => tracing::warn!(pod = %bound.reference.name, %error, "a command runs without its secret"),
    }
}

/// Returns the variables that describe Services.
fn service_links(bound: &BoundPod, snapshot: &Snapshot, allowance: &mut Allowance) -> Result<Variables, SourceError> {
    // As in Kubernetes, `enableServiceLinks` does not affect the API server's Service.
    let api_service = snapshot.find(&SERVICES, Some("default"), API_SERVICE);
    let is_enabled = bound.spec.enable_service_links != Some(false);
    let own = is_enabled.then(|| snapshot.list_in(&SERVICES, &bound.reference.namespace));
    let mut links = Variables::new();
    for object in api_service.into_iter().chain(own.into_iter().flatten()).map(|stored| &stored.object) {
        for (name, value) in service_variables(object) {
            let too_large = |limit| SourceError::ServiceLinksTooLarge { service: object.name().to_owned(), limit };
            allowance.charge_variable(&name, value.len()).map_err(too_large)?;
            links.insert(name, value);
        }
    }
    Ok(links)
}

fn resolve_value_from(
    bound: &BoundPod,
    container: &Container,
    snapshot: &Snapshot,
    location: PodLocation<'_>,
    source: &EnvVarSource,
) -> Result<Option<String>, SourceError> {
    let namespace = &bound.reference.namespace;
    let entry = |kind: SourceKind, name: &str, key: &str, optional: Option<bool>| match Source::find(
        kind, snapshot, namespace, name, optional,
    )?
    .value(key)?
    {
        Some(value) => Ok(Some(String::from_utf8_lossy(&value).into_owned())),
        None if optional == Some(true) => Ok(None),
        None => Err(SourceError::KeyNotFound {
            kind: if kind == SourceKind::Secret { "Secret" } else { "ConfigMap" },
            namespace: namespace.clone(),
            name: name.to_owned(),
            key: key.to_owned(),
        }),
    };
    if let Some(key) = &source.config_map_key_ref {
        return entry(SourceKind::ConfigMapVariables, &key.name, &key.key, key.optional);
    }
    if let Some(key) = &source.secret_key_ref {
        return entry(SourceKind::Secret, &key.name, &key.key, key.optional);
    }
    if let Some(field) = &source.field_ref {
        return self::field(bound, location, &field.field_path).map(Some);
    }
    if let Some(resource) = &source.resource_field_ref {
        return self::resource(bound, location, Some(container), resource).map(Some);
    }
    Err(SourceError::UnsupportedValueFrom)
}

/// Resolves a `fieldRef` path such as `metadata.labels['app']`.
pub(crate) fn field(bound: &BoundPod, location: PodLocation<'_>, path: &str) -> Result<String, SourceError> {
    let metadata = &bound.metadata;
    let subscript = |list: &str| path.strip_prefix(list)?.strip_prefix("['")?.strip_suffix("']");
    let value = |map: &Option<BTreeMap<String, String>>, name: &str| {
        map.as_ref().and_then(|map| map.get(name)).cloned().unwrap_or_default()
    };
    let lines = |map: &Option<BTreeMap<String, String>>| {
        let lines = map.iter().flatten().map(|(name, value)| format!("{name}={value:?}"));
        lines.collect::<Vec<_>>().join("\n")
    };
    let addresses = |address| location.ipv6.addresses(address, location.host);
    Ok(match path {
        "metadata.name" => bound.reference.name.clone(),
        "metadata.namespace" => bound.reference.namespace.clone(),
        "metadata.uid" => bound.reference.uid.clone(),
        "metadata.labels" => lines(&metadata.labels),
        "metadata.annotations" => lines(&metadata.annotations),
        "spec.nodeName" => location.node.to_owned(),
        "spec.serviceAccountName" => bound.spec.service_account_name.clone().unwrap_or_else(|| "default".to_owned()),
        "status.hostIP" => addresses(location.host).into_iter().next().unwrap_or_default(),
        "status.podIP" => addresses(location.address).into_iter().next().unwrap_or_default(),
        "status.hostIPs" => addresses(location.host).join(","),
        "status.podIPs" => addresses(location.address).join(","),
        _ => match (subscript("metadata.labels"), subscript("metadata.annotations")) {
            (Some(name), _) => value(&metadata.labels, name),
            (_, Some(name)) => value(&metadata.annotations, name),
            _ => return Err(SourceError::UnsupportedField { path: path.to_owned() }),
        },
    })
}

/// Resolves a `resourceFieldRef`: a request or limit, divided by the divisor and rounded up.
///
/// Uses the container that the selector names, or else `own`. An unset limit resolves to the pod's,
/// or else to the node's capacity.
pub(crate) fn resource(
    bound: &BoundPod,
    location: PodLocation<'_>,
    own: Option<&Container>,
    selector: &ResourceFieldSelector,
) -> Result<String, SourceError> {
    let named = selector.container_name.as_deref().or_else(|| own.map(|own| own.name.as_str())).unwrap_or_default();
    let container = bound.containers().map(|(container, _)| container).find(|container| container.name == named);
    let container = container.ok_or_else(|| SourceError::ContainerNotFound {
        container: named.to_owned(),
        pod: bound.reference.name.clone(),
    })?;
    let unsupported = || SourceError::UnsupportedResource { path: selector.resource.clone() };
    let (list, name) = selector.resource.split_once('.').ok_or_else(unsupported)?;
    let amount = match list {
        "limits" => effective_limit(&bound.spec, container, name).or_else(|| location.machine.allocatable(name)),
        "requests" => request(container, name),
        _ => return Err(unsupported()),
    };
    let amount = amount.unwrap_or(Quantity::ZERO).to_amount(name);
    // Go clients send an unset divisor as "0".
    let divisor = selector.divisor.as_ref().map(|divisor| divisor.0.as_str()).filter(|text| *text != "0");
    let divisor: Quantity = divisor.unwrap_or("1").parse().map_err(SourceError::Divisor)?;
    let divisor = divisor.to_amount(name).max(1);
    Ok((amount / divisor + i64::from(amount % divisor > 0)).to_string())
}

/// Returns all entries of a Secret.
pub(crate) fn secret(snapshot: &Snapshot, namespace: &str, name: &str) -> Result<Entries, SourceError> {
    let source = Source::find(SourceKind::Secret, snapshot, namespace, name, None)?;
    let entry = |key: &str| Ok((key.to_owned(), source.value(key)?.map(Cow::into_owned).unwrap_or_default()));
    source.keys().map(entry).collect()
}

/// Returns the variables for a Service with a cluster IP: those of Kubernetes (`WEB_SERVICE_HOST`)
/// and those of Docker links. They are built port by port, so that a limit can end the work early.
fn service_variables(service: &Object) -> impl Iterator<Item = (String, String)> {
    let address = service.as_service().cluster_ip().unwrap_or_default();
    let ports = if address.is_empty() || address == "None" { &[] } else { service.as_service().ports() };
    let variable = |name: &str| name.to_ascii_uppercase().replace('-', "_");
    let prefix = variable(service.name());
    let host = if address.contains(':') { format!("[{address}]") } else { address.to_owned() };
    ports.iter().enumerate().flat_map(move |(index, port)| {
        let number = port["port"].to_string();
        let protocol = port["protocol"].as_str().unwrap_or("TCP");
        let url = format!("{}://{host}:{number}", protocol.to_ascii_lowercase());
        let mut variables = Vec::new();
        if index == 0 {
            variables.push((format!("{prefix}_SERVICE_HOST"), address.to_owned()));
            variables.push((format!("{prefix}_SERVICE_PORT"), number.clone()));
            variables.push((format!("{prefix}_PORT"), url.clone()));
        }
        if let Some(name) = port["name"].as_str().filter(|name| !name.is_empty()) {
            variables.push((format!("{prefix}_SERVICE_PORT_{}", variable(name)), number.clone()));
        }
        let port_prefix = format!("{prefix}_PORT_{number}_{}", protocol.to_ascii_uppercase());
        variables.push((format!("{port_prefix}_PROTO"), protocol.to_ascii_lowercase()));
        variables.push((format!("{port_prefix}_PORT"), number));
        variables.push((format!("{port_prefix}_ADDR"), address.to_owned()));
        variables.push((port_prefix, url));
        variables
    })
}

#[cfg(test)]
pub(crate) mod tests {
    use quorate_proto::kv::txn::Txn;
    use serde_json::{Value, json};

    use super::*;
    use crate::pod::tests::bound;

    pub(crate) fn snapshot(objects: &[Value]) -> Snapshot {
        let mut snapshot = Snapshot::default();
        for value in objects {
            let object = Object::from_value(value.clone()).unwrap();
            let kind = quorate_objects::kinds::Kind::from_type_meta(object.api_version(), object.kind()).unwrap();
            let key = kind.key(object.namespace(), object.name()).unwrap();
            snapshot.commit(&Txn::new().create(key, object.to_document())).unwrap();
        }
        snapshot
    }

    fn resolve_env(container: &Value, objects: &[Value]) -> Result<BTreeMap<String, String>, String> {
        let bound = bound("web-1", json!({ "containers": [container] }));
        let machine = MachineCapacity {
            memory: 9 << 30,
            allocatable_cpu: 4000,
            allocatable_memory: 8 << 30,
            allocatable_storage: 1 << 40,
        };
        let location = PodLocation {
            node: "n1",
            host: "192.0.2.1",
            address: "10.214.0.2",
            ipv6: crate::Ipv6Config::default(),
            machine,
        };
        variables(&bound, &bound.spec.containers[0], &snapshot(objects), location, &mut Allowance::among(1))
            .map_err(|error| error.to_string())
    }

    fn config(data: &Value) -> Value {
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "settings", "namespace": "shop"}, "data": data})
    }

    #[test]
    fn every_variable_source_is_resolved() {
        let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "keys", "namespace": "shop"}, "data": {"token": "czNjcjN0"}});
        let container = json!({"name": "c", "resources": {"limits": {"cpu": "1500m", "memory": "64Mi"}},
        "envFrom": [{"configMapRef": {"name": "settings"}, "prefix": "APP_"}],
        "env": [
            {"name": "PLAIN", "value": "a"},
            {"name": "TOKEN", "valueFrom": {"secretKeyRef": {"name": "keys", "key": "token"}}},
            {"name": "COLOUR", "value": "", "valueFrom": {"configMapKeyRef": {"name": "settings", "key": "colour"}}},
            {"name": "NODE", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}},
            {"name": "ADDRESS", "valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}},
            {"name": "CPUS", "valueFrom": {"resourceFieldRef": {"resource": "limits.cpu"}}},
            {"name": "MEMORY", "valueFrom": {"resourceFieldRef": {"resource": "limits.memory", "divisor": "1Mi"}}},
            {"name": "DISK", "valueFrom": {"resourceFieldRef": {"resource": "limits.ephemeral-storage", "divisor": "1Gi"}}},
            {"name": "ASKED", "valueFrom": {"resourceFieldRef": {"resource": "requests.ephemeral-storage"}}},
            {"name": "MADE", "value": "$(PLAIN)-$(APP_colour) $$(PLAIN) $(NOPE)"},
        ]});
        let found = resolve_env(&container, &[config(&json!({"colour": "red"})), secret]).unwrap();
        let expected = [
            ("ADDRESS", "10.214.0.2"),
            ("APP_colour", "red"),
            ("ASKED", "0"),
            ("COLOUR", "red"),
            ("CPUS", "2"),
            ("DISK", "1024"),
            ("MADE", "a-red $(PLAIN) $(NOPE)"),
            ("MEMORY", "64"),
            ("NODE", "n1"),
            ("PLAIN", "a"),
            ("TOKEN", "s3cr3t"),
        ];
        assert_eq!(found, expected.map(|(name, value)| (name.to_owned(), value.to_owned())).into());
    }

    #[test]
    fn missing_source_fails_unless_optional() {
        let env = |optional: bool| json!({"name": "c", "env": [{"name": "X", "valueFrom": {"configMapKeyRef": {"name": "settings", "key": "x", "optional": optional}}}]});
        let lacks = "configmap \"settings\" not found; create it, or set `optional: true`";
        assert_eq!(resolve_env(&env(false), &[]).unwrap_err(), lacks);
        let error = resolve_env(&env(false), &[config(&json!({"y": "1"}))]).unwrap_err();
        assert_eq!(error, "couldn't find key x in ConfigMap shop/settings; add it, or set `optional: true`");
        assert_eq!(resolve_env(&env(true), &[]), Ok(BTreeMap::new()));
    }

    #[test]
    fn config_map_binary_data_is_ignored() {
        let mut settings = config(&json!({"colour": "red"}));
        settings["binaryData"] = json!({"logo.png": "iVBORwAAAAA="});
        let all = json!({"name": "c", "envFrom": [{"configMapRef": {"name": "settings"}}]});
        assert_eq!(
            resolve_env(&all, std::slice::from_ref(&settings)),
            Ok([("colour".to_owned(), "red".to_owned())].into())
        );
        let one = json!({"name": "c", "env": [{"name": "X", "valueFrom": {"configMapKeyRef": {"name": "settings", "key": "logo.png"}}}]});
        assert!(
            resolve_env(&one, &[settings])
                .unwrap_err()
                .starts_with("couldn't find key logo.png in ConfigMap shop/settings")
        );
    }

    #[test]
    fn service_produces_docker_link_variables() {
        let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "my-db", "namespace": "shop"},
            "spec": {"clusterIP": "10.213.0.7", "ports": [{"name": "sql", "port": 5432}]}});
        let found = resolve_env(&json!({"name": "c"}), &[service]).unwrap();
        let expected = [
            ("MY_DB_PORT", "tcp://10.213.0.7:5432"),
            ("MY_DB_PORT_5432_TCP", "tcp://10.213.0.7:5432"),
            ("MY_DB_PORT_5432_TCP_ADDR", "10.213.0.7"),
            ("MY_DB_PORT_5432_TCP_PORT", "5432"),
            ("MY_DB_PORT_5432_TCP_PROTO", "tcp"),
            ("MY_DB_SERVICE_HOST", "10.213.0.7"),
            ("MY_DB_SERVICE_PORT", "5432"),
            ("MY_DB_SERVICE_PORT_SQL", "5432"),
        ];
        assert_eq!(found, expected.map(|(name, value)| (name.to_owned(), value.to_owned())).into());
    }

    #[test]
    fn repetition_ends_at_what_a_process_accepts() {
        let settings = [config(&json!({"large": "x".repeat(100 << 10)}))];
        let mut doubling = vec![json!({"name": "V0", "value": "x".repeat(100)})];
        doubling.extend((0..16).map(|n| json!({"name": format!("V{}", n + 1), "value": format!("$(V{n})$(V{n})")})));
        let key = json!({"name": "X", "valueFrom": {"configMapKeyRef": {"name": "settings", "key": "large"}}});
        let whole = json!({"configMapRef": {"name": "settings"}, "prefix": "P_"});
        for (container, expected) in [
            (json!({"name": "c", "env": doubling}), "the variable V11 is longer than 128 KiB"),
            (json!({"name": "c", "env": vec![key; 21]}), "the variable X takes"),
            (json!({"name": "c", "envFrom": vec![whole; 21]}), "the variable P_large takes"),
        ] {
            let error = resolve_env(&container, &settings).unwrap_err();
            assert!(error.starts_with(expected), "{error}");
        }
    }
}
