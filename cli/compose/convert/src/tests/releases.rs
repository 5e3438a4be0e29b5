//! Tests of domains, of the order of an update, and of what a failed one leads to.

use super::*;
use crate::{Cluster, Site};

const DOMAIN: &str = "restart: always\nx-quorate: {domain: Shop.Example.com, port: 80}";

fn strategy(keys: &str) -> (String, Option<String>) {
    let project = project(&format!("{}volumes: {{db: {{}}}}\n", web(&format!("{DOMAIN}\n{keys}"))));
    let kind = workload(&project, "web")["spec"]["strategy"]["type"].as_str().unwrap().to_owned();
    (kind, project.services[0].update_order.stops_first_because.clone())
}

#[test]
fn service_with_a_domain_starts_first_unless_two_pods_would_collide() {
    for keys in ["", "volumes: ['db:/db:ro']", "ports: ['8080:80']"] {
        assert_eq!(strategy(keys), ("RollingUpdate".to_owned(), None), "{keys}");
    }
    let obstacles = [
        ("volumes: ['db:/db']", "writes to the volume db"),
        ("container_name: shop", "container_name"),
        ("devices: ['/dev/ttyUSB0:/dev/ttyUSB0']", "device"),
        ("ports: ['127.0.0.1:8080:80']", "host port"),
    ];
    for (keys, cause) in obstacles {
        let (kind, because) = strategy(keys);
        assert!(kind == "Recreate" && because.as_ref().is_some_and(|it| it.contains(cause)), "{keys}: {because:?}");
    }
    assert_eq!(strategy("deploy: {update_config: {order: stop-first}}").0, "Recreate");
    assert_eq!(container(&project(&web(DOMAIN)))["startupProbe"]["tcpSocket"]["port"], 80);
}

#[test]
fn domain_takes_the_only_port_and_names_what_is_wrong() {
    let inferred = project(&web("expose: [3000]\nx-quorate: {domain: Shop.Example.com.}"));
    let ingress = inferred.resources().find(|it| it.object["kind"] == "Ingress").unwrap();
    let rule = &ingress.object["spec"]["rules"][0];
    assert_eq!(rule["host"], "shop.example.com");
    assert_eq!(rule["http"]["paths"][0]["backend"]["service"]["port"]["number"], 3000);

    assert!(error(&web("expose: [80, 443]\nx-quorate: {domain: a.example.com}")).contains("several ports"));
    assert!(error(&web("x-quorate: {domain: 'https://a.example.com', port: 80}")).contains("DNS name"));
    let unset = project(&web("x-quorate: {domain: '${EMPTY}', port: 80}"));
    assert!(unset.resources().all(|it| it.object["kind"] != "Ingress"));
}

#[test]
fn cluster_rolls_back_only_a_project_without_data_or_on_request() {
    let rolls_back = |keys: &str, others: &str| {
        let project = project(&format!("{}{others}volumes: {{db: {{}}}}\n", web(&format!("restart: always\n{keys}"))));
        workload(&project, "web")["metadata"]["annotations"]["quorate.dev/auto-rollback"] == "true"
    };
    let database = "  db: {image: db, volumes: ['db:/db']}\n";
    assert!(rolls_back("", ""));
    assert!(!rolls_back("", database));
    assert!(!rolls_back("deploy: {update_config: {failure_action: pause}}", ""));
    assert!(rolls_back("deploy: {update_config: {failure_action: rollback}}", database));
}

#[test]
fn volume_opts_out_of_the_copy_by_its_name() {
    let file = |name: &str| {
        format!("{}volumes: {{media: {{}}}}\nx-quorate: {{no-data-copy: [{name}]}}\n", web("volumes: ['media:/media']"))
    };
    assert_eq!(Vec::from_iter(project(&file("media")).storage.uncopied), ["media"]);
    assert!(error(&file("medai")).contains("`medai` is not defined"));
}

#[test]
fn standby_annotates_the_claims_and_refuses_what_could_not_take_over() {
    let file = |keys: &str, standby: &str| {
        let service = web(&format!("volumes: ['db:/db', 'cache:/cache']\n{keys}"));
        format!("{service}volumes: {{db: {{}}, cache: {{}}}}\nx-quorate: {{standby: {standby}}}\n")
    };
    let annotations = |standby: &str, claim: &str| {
        let project = project(&file("", standby));
        let annotations = &find(&project, "PersistentVolumeClaim", claim).unwrap()["metadata"]["annotations"];
        ["quorate.dev/standby", "quorate.dev/standby-node"]
            .map(|key| annotations[key].as_str().unwrap_or("-").to_owned())
    };
    assert_eq!(annotations("true", "db"), ["true", "-"]);
    assert_eq!(annotations("false", "db"), ["-", "-"]);
    assert_eq!(annotations("{node: n2, exclude: [cache]}", "db"), ["true", "n2"]);
    assert_eq!(annotations("{exclude: [cache]}", "cache"), ["false", "-"]);
    for standby in ["{failover: 5m}", "false"] {
        let project = project(&file("ports: ['8080:80']", standby));
        let objects: String = project.resources().map(|resource| resource.object.to_string()).collect();
        for annotation in [r#""quorate.dev/standby-failover":"5m""#, r#""quorate.dev/cluster-address":"true""#] {
            assert_eq!(objects.contains(annotation), standby != "false", "{objects}");
        }
    }
    for (keys, standby, expected) in [
        ("", "{exclude: [cahce]}", "`cahce` is not defined"),
        ("", "{nodes: n2}", "nodes"),
        ("", "{failover: 10s}", "from `30s` to `24h`"),
        ("", "yes please", "true"),
        ("devices: [/dev/ttyUSB0]", "true", "could never take over"),
        ("deploy: {placement: {constraints: [node.hostname==n1]}}", "true", "stays on its node for its constraints"),
    ] {
        assert!(error(&file(keys, standby)).contains(expected), "{}", error(&file(keys, standby)));
    }
}

#[test]
fn standby_needs_a_second_node_and_few_claims() {
    let nodes = ["n1", "n2", "n3"].map(|name| (name.to_owned(), [].into()));
    let cluster = Cluster { node_count: 3, nodes: nodes.into(), ..Cluster::default() };
    let options = Options { site: Site { cluster: Some(cluster), ..Site::default() }, ..options() };
    for (volumes, constraints, standby, expected) in [
        (16, "node.hostname!=n2", "true", None),
        (17, "", "true", Some("holds 16 claims")),
        (1, "node.hostname!=n2", "{node: n2}", Some("exclude node n2")),
        (1, "node.hostname!=n2, node.hostname!=n3", "true", Some("leave no second node")),
    ] {
        let list = |item: fn(u32) -> String| (0..volumes).map(item).collect::<Vec<_>>().join(", ");
        let (mounts, volumes) = (list(|n| format!("'v{n}:/v{n}'")), list(|n| format!("v{n}: {{}}")));
        let service = web(&format!("volumes: [{mounts}]\ndeploy: {{placement: {{constraints: [{constraints}]}}}}"));
        let file = format!("{service}volumes: {{{volumes}}}\nx-quorate: {{standby: {standby}}}\n");
        match (convert_files(&options, &[("compose.yaml", &file)]).err(), expected) {
            (Some(error), Some(expected)) => assert!(error.contains(expected), "{error}"),
            (error, expected) => assert_eq!(error.as_deref(), expected),
        }
    }
}

#[test]
fn interpolated_password_is_only_in_a_secret() {
    let text = web("environment: {URL: 'db://app:${DB_PASSWORD}@db'}\ncommand: [serve, '--password=${DB_PASSWORD}']");
    let project = convert_files(&options(), &[("compose.yaml", &text), (".env", "DB_PASSWORD=hunter2")]).unwrap();
    assert!(find(&project, "Secret", "web-variables").is_some());
    assert!(project.resources().all(|it| !it.object.to_string().contains("hunter2")));
}

#[test]
fn no_value_of_a_variable_or_a_file_is_outside_secrets() {
    let keys = "command: sh -c 'run --at $URL' $FLAGS\nhealthcheck: {test: [CMD, check, '-p$PIN']}\n\
        post_start: [{command: [login, $PIN]}]\nlabels: [widget.key=$API_KEY]\n\
        volumes: ['./app.yml:/app.yml:ro']\nconfigs: [c, d]";
    let text = format!("{}configs: {{c: {{content: 'pin $PIN'}}, d: {{environment: PIN}}}}", web(keys));
    let variables = "URL=db://app:horse1@db\nFLAGS=--user admin --key \"horse 2\"\nPIN=horse3\nAPI_KEY=horse4";
    let files = [("compose.yaml", text.as_str()), (".env", variables), ("app.yml", "password: horse5")];
    let project = convert_files(&options(), &files).unwrap();
    for resource in project.resources().filter(|resource| resource.object["kind"] != "Secret") {
        assert!(!resource.object.to_string().contains("horse"), "{}", resource.object);
    }
    assert_eq!(container(&project)["args"][2], "run --at $(COMPOSE_SECRET_URL)");
    assert_eq!(container(&project)["readinessProbe"]["exec"]["command"][1], "-p$(COMPOSE_SECRET_PIN)");
}

#[test]
fn encrypted_variable_reaches_only_secrets() {
    let mut options = options();
    for (file, names) in [(".env", "PIN=\nPHRASE="), ("db/variables", "LOGIN=")] {
        options.secret_variables.insert(options.working_directory.join(file), crate::env_names(names));
    }
    let variables = crate::merge_env_files("URL=db://$PIN\nPIN=none\nWORD=horse", "PIN=$WORD\nPHRASE=a horse").unwrap();
    let convert = |text: &str| {
        let included = "services: {db: {image: i, hostname: $LOGIN}}";
        let files = [
            ("compose.yaml", text),
            ("key", "horse"),
            (".env", &variables),
            ("db/compose.yaml", included),
            ("db/variables", "LOGIN=horse"),
        ];
        convert_files(&options, &files)
    };
    let keys = "command: serve --pin=$PIN\nenvironment: [A=$PHRASE, PIN]\nvolumes: ['./key:/key:ro']";
    let project = convert(&format!("x-unused: $PIN\n{}", web(keys))).unwrap();
    for resource in project.resources().filter(|resource| resource.object["kind"] != "Secret") {
        assert!(!resource.object.to_string().contains("horse"), "{}", resource.object);
    }
    let include = "include: [{path: db/compose.yaml, env_file: db/variables}]".to_owned();
    for text in [web("labels: [pin=$PIN]"), web("hostname: $PIN"), web("labels: [url=$URL]"), include] {
        let error = convert(&text).unwrap_err();
        assert!(error.contains("to every viewer") && !error.contains("horse"), "{text}: {error}");
    }
}

#[test]
fn plain_and_encrypted_variables_can_use_each_other() {
    let merged = |plain: &str, secret: &str| {
        let variables = crate::parse_env_file(crate::merge_env_files(plain, secret)?.as_bytes(), ".env")?;
        Ok::<_, crate::Diagnostic>(Vec::from_iter(variables.into_values()).join(" "))
    };
    assert_eq!(merged("A=${C}1\nB='$C\n'\nC=none\nD=$A\nE=5", "C=x$E").unwrap(), "x51 $C\n x5 x51 5");
    assert!(merged("A=$B", "B=1\nC=$A").unwrap_err().to_string().contains("encrypt that too"));
}

#[test]
fn update_is_announced_or_scheduled() {
    let policies =
        |value: &str| project(&web(&format!("x-quorate: {{update: '{value}'}}"))).services.remove(0).update_policies;
    assert_eq!(policies("notify")["web"], quorate_objects::source::UpdatePolicy::Notify);
    assert!(["daily", "weekly Asia/Tokyo", "30 4 * * sun Europe/Berlin"].iter().all(|it| policies(it).len() == 1));
    assert!(policies("${EMPTY}").is_empty());
    assert!(error(&web("x-quorate: {update: true}")).contains("neither `notify` nor a schedule"));
    assert!(error(&format!("{}x-quorate: {{on-failure: rollback}}", web(""))).contains("rollback-with-data"));
}
