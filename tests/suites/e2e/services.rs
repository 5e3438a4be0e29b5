//! Service DNS and connectivity tests: on every node, over UDP and TCP, and from every container.

use std::time::Duration;

use hickory_proto::rr::RecordType::{A, AAAA, SOA, SRV};
use quorate_tests::e2e::{
    cluster::{DevCluster, HOSTS, WAIT_TIMEOUT},
    dns::{self, DnsResponse, Transport},
    pods,
    wait::{ensure, format_elapsed, now, wait_for},
};

fn cluster_ip(cluster: &DevCluster, service: &str) -> String {
    let shown = cluster.json(&format!("get service {service}")).unwrap();
    shown["spec"]["clusterIP"].as_str().unwrap().to_owned()
}

#[test]
fn service_resolves_on_all_nodes_and_in_pods() {
    let cluster = DevCluster::up();
    cluster.load_images();
    cluster.apply(&(pods::service("web").trim_start().to_owned() + "---" + &pods::deployment("web", 3)));
    wait_for("three ready pods", WAIT_TIMEOUT, || pods::ready(&cluster, "web", 3, &HOSTS));
    let address = cluster_ip(&cluster, "web");
    assert!(address.starts_with("10.213."), "{address}");

    for host in HOSTS {
        wait_for("the Service name to resolve on every node", WAIT_TIMEOUT, || {
            let response = dns::resolve(host, Transport::Udp, "web.default.svc.cluster.local.", A);
            ensure(
                response.as_ref().is_ok_and(|response| response.records == [address.clone()]),
                format!("{response:?}"),
            )
        });
        for transport in [Transport::Udp, Transport::Tcp] {
            let lookup = |name: &str, kind| dns::resolve(host, transport, name, kind).unwrap();
            let found = |records: &[&str]| DnsResponse {
                code: "NoError".to_owned(),
                records: records.iter().map(|record| (*record).to_owned()).collect(),
                authority: Vec::new(),
            };
            assert_eq!(lookup("web.default.svc.cluster.local.", A), found(&[&address]));
            assert_eq!(lookup("WEB.default.svc.cluster.LOCAL.", A), found(&[&address]));
            assert_eq!(
                lookup("_http._tcp.web.default.svc.cluster.local.", SRV),
                found(&["0 100 80 web.default.svc.cluster.local."])
            );

            let no_such_kind = lookup("web.default.svc.cluster.local.", AAAA);
            let nothing = |code: &str| DnsResponse { code: code.to_owned(), records: Vec::new(), authority: vec![SOA] };
            assert_eq!(no_such_kind, nothing("NoError"), "the name exists but has no record of this type");
            assert_eq!(lookup("nobody.default.svc.cluster.local.", A), nothing("NXDomain"));

            // These hosts have no reachable upstream server. The failure must arrive early enough
            // for a client to try another server.
            let started = now();
            let outside = lookup("www.example.com.", A);
            assert_eq!(outside.code, "ServFail", "{outside:?}");
            assert!(started.elapsed() < Duration::from_secs(8), "after {}", format_elapsed(started));
        }
        let output = cluster
            .exec_on(host, "busybox nslookup -type=a web.default.svc.cluster.local 10.213.0.10")
            .expect_success();
        assert!(output.contains(&address), "{output}");
    }

    let mut fetched = 0;
    for pod in pods::list_pods(&cluster, "web").unwrap() {
        let run = |words: &str| cluster.run(&format!("exec {} -- {words}", pod.name));
        let environment = run("env").expect_success();
        for line in [format!("WEB_SERVICE_HOST={address}"), "WEB_SERVICE_PORT=80".to_owned()] {
            assert!(environment.lines().any(|found| found == line), "{line} in\n{environment}");
        }
        let resolver = run("cat /etc/resolv.conf").expect_success();
        assert!(resolver.contains("default.svc.cluster.local"), "{resolver}");
        let output = run("nslookup -type=a web.default.svc.cluster.local").expect_success();
        assert!(output.contains(&address), "{output}");
        let page = wait_for("a page", WAIT_TIMEOUT, || {
            let output = run("fetch web.default.svc.cluster.local");
            if output.stdout.starts_with("hello from web-") { Ok(output.stdout) } else { Err(output.to_string()) }
        });
        println!("{} fetched: {}", pod.name, page.trim());
        fetched += 1;
    }
    assert_eq!(fetched, 3);
}

#[test]
fn pod_reports_missing_config_map_and_starts_when_created() {
    let cluster = DevCluster::up();
    cluster.load_images();
    let mounted = "          volumeMounts:
            - name: config
              mountPath: /etc/later
      volumes:
        - name: config
          configMap:
            name: later
";
    cluster.apply(&(pods::deployment("web", 1) + mounted));
    let pod = wait_for("the pod to report the missing ConfigMap", WAIT_TIMEOUT, || {
        let pods = pods::list_pods(&cluster, "web")?;
        let pod = pods.into_iter().next().ok_or("no pod")?;
        let output = cluster.run(&format!("describe pod {}", pod.name));
        let why = output.stdout.lines().any(|line| line.contains("later") && line.contains("not found"));
        ensure(why, output.to_string()).map(|()| pod)
    });
    let table = cluster.run_ok("get pods");
    println!("{table}");
    assert!(!pod.ready && table.contains("0/1") && !table.contains("Running"), "{table}");
    let events = cluster.run_ok("events");
    assert!(events.contains("later"), "{events}");

    let started = now();
    cluster.apply(&pods::config_map("later", "greeting", "hello"));
    let pods = wait_for("a ready pod", WAIT_TIMEOUT, || pods::ready(&cluster, "web", 1, &HOSTS));
    println!("the pod was ready {} after the ConfigMap was created", format_elapsed(started));
    assert_eq!(pods[0].name, pod.name);
    assert_eq!(cluster.run_ok(&format!("exec {} -- cat /etc/later/greeting", pod.name)), "hello");
}

#[test]
fn service_publishes_only_cluster_names_to_the_lan() {
    let cluster = DevCluster::up();
    let manifest = "{apiVersion: v1, kind: Service, metadata: {name: lan-dns, namespace: kube-system}, spec: {
        type: LoadBalancer, selector: {k8s-app: kube-dns},
        ports: [{name: dns, port: 53, protocol: UDP}, {name: dns-tcp, port: 53, protocol: TCP}]}}";
    let _ = cluster.run_with_stdin("apply -n kube-system -f -", manifest).expect_success();
    let address = cluster_ip(&cluster, "kubernetes");
    let server = wait_for("an address of the load balancer", WAIT_TIMEOUT, || {
        let service = cluster.json("get service lan-dns -n kube-system")?;
        let first = service["status"]["loadBalancer"]["ingress"][0]["ip"].as_str();
        first.map(|ip| format!("{ip}:53")).ok_or_else(|| service.to_string())
    });

    // One host has that address, and the others reach it over the LAN.
    for host in HOSTS {
        for transport in [Transport::Udp, Transport::Tcp] {
            let lookup = |name: &str| dns::resolve_at(host, &server, transport, name, A);
            wait_for(&format!("{server} to answer {host} over {transport:?}"), WAIT_TIMEOUT, || {
                let response = lookup("kubernetes.default.svc.cluster.local.").map_err(|error| error.to_string())?;
                ensure(response.records == [address.clone()], format!("{response:?}"))
            });
            assert_eq!(lookup("www.example.com.").unwrap().code, "Refused");
        }
    }
}
