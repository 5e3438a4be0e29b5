//! The names of Compose services on a real host: as written, with stable addresses, and across projects.

use std::fs;

use quorate_tests::e2e::{
    cluster::{DevCluster, WAIT_TIMEOUT},
    wait::{ensure, wait_for},
};

/// `my_app` binds to its own name, and declares no port.
const SITE: &str = r#"
services:
  proxy:
    image: guestbook/nginx:1
    configs: [{source: nginx, target: /etc/nginx/nginx.conf}]
    networks: [default, edge]
    depends_on: [my_app]
  my_app:
    image: guestbook/nginx:1
    configs: [{source: app, target: /etc/nginx/nginx.conf}]
    container_name: Realtime-dev.backend
    networks: {default: {aliases: [xmpp.meet.example]}}
networks:
  edge: {name: edge}
configs:
  app:
    content: |
      error_log stderr;
      pid /tmp/nginx.pid;
      events {}
      http { access_log off; server { listen my_app:8080; return 200 "$$hostname $$server_addr"; } }
  nginx:
    content: |
      error_log stderr;
      pid /tmp/nginx.pid;
      events {}
      http {
        access_log off;
        resolver 127.0.0.11;
        server { listen 80; location / { proxy_pass http://my_app:8080; } }
        server { listen 81; location / { set $$app xmpp.meet.example; proxy_pass http://$$app:8080; } }
      }
"#;

const VISITOR: &str = r#"
services:
  client: {image: "guestbook/nginx:1", init: true, command: sleep 3600, networks: [edge]}
networks:
  edge: {external: true}
"#;

fn up(cluster: &DevCluster, project: &str, text: &str) {
    let file = cluster.directory().join(format!("{project}.yaml"));
    fs::write(&file, text).unwrap();
    let output = cluster.run(&format!("compose -p {project} -f {} up", file.display()));
    assert!(!output.stderr.contains("warning:"), "{output}");
    let _ = output.expect_success();
}

/// Returns a text field of the pod of `my_app`, by its JSON pointer.
fn app_field(cluster: &DevCluster, pointer: &str) -> Result<String, String> {
    let pods = cluster.json("get pods -n site -l quorate.dev/compose-service=my-app")?;
    let field = pods["items"][0].pointer(pointer).and_then(|field| field.as_str());
    field.map(str::to_owned).ok_or_else(|| pods.to_string())
}

fn app_pod(cluster: &DevCluster) -> Result<String, String> {
    app_field(cluster, "/metadata/name")
}

/// Waits until the current pod of `my_app` responds to a client at `address`. Every pod has the same host name.
fn wait_for_app(cluster: &DevCluster, client: &str, address: &str) {
    wait_for(&format!("a response from {address}"), WAIT_TIMEOUT, || {
        let output = cluster.run(&format!("exec {client} -- busybox wget -q -O - http://{address}/"));
        let expected = format!("my-app {}", app_field(cluster, "/status/podIP")?);
        ensure(output.stdout.trim() == expected, output.to_string())
    });
}

#[test]
fn names_resolve_as_written_and_outlive_their_pods() {
    let cluster = DevCluster::single_node();
    cluster.load_guestbook_images();
    up(&cluster, "site", SITE);
    up(&cluster, "visitor", VISITOR);

    let (proxy, visitor) = ("-n site deploy/proxy", "-n visitor deploy/client");
    for name in ["my_app", "my-app", "realtime-dev.backend", "XMPP.meet.example"] {
        wait_for_app(&cluster, proxy, &format!("{name}:8080"));
    }
    let pods = cluster.json("get pods -n site -l quorate.dev/compose-service=my-app").unwrap();
    assert_eq!(pods["items"][0]["status"]["containerStatuses"][0]["restartCount"], 0, "the first bind must succeed");

    // On port 80 nginx has resolved its upstream once. On port 81 it queries Docker's resolver address.
    wait_for_app(&cluster, visitor, "proxy:80");
    wait_for_app(&cluster, visitor, "proxy:81");
    let hidden = cluster.run(&format!("exec {visitor} -- busybox wget -q -O - http://my_app:8080/"));
    assert!(hidden.stderr.contains("bad address"), "`my_app` is not on the shared network: {hidden}");

    let old = app_pod(&cluster).unwrap();
    let _ = cluster.run_ok(&format!("delete pod {old} -n site"));
    wait_for("a new pod", WAIT_TIMEOUT, || ensure(app_pod(&cluster)? != old, "the old pod is still listed"));
    wait_for_app(&cluster, visitor, "proxy:80");
}
