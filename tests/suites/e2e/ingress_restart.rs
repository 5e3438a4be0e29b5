//! The Ingress proxy's process on real hosts: it outlives its daemon, and is restarted if it dies.

use std::{
    io::{Read as _, Write as _},
    net::{SocketAddr, TcpStream},
    path::Path,
    sync::atomic::{AtomicBool, Ordering::SeqCst},
    thread,
    time::Duration,
};

use quorate_tests::e2e::{
    cluster::{DevCluster, HOSTS, WAIT_TIMEOUT},
    pods, process,
    wait::{ensure, now, sleep_for, wait_for},
};
use serde_json::json;

const CLUSTER_ADDRESS: &str = "10.99.0.99";
const REQUEST_INTERVAL: Duration = Duration::from_millis(20);

fn connect() -> Result<TcpStream, String> {
    let address = SocketAddr::new(CLUSTER_ADDRESS.parse().unwrap(), 80);
    let stream = TcpStream::connect_timeout(&address, WAIT_TIMEOUT).map_err(|error| error.to_string())?;
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    Ok(stream)
}

fn get(mut stream: TcpStream) -> Result<(), String> {
    let mut response = String::new();
    let sent = stream.write_all(b"GET / HTTP/1.1\r\nHost: shop.test\r\nConnection: close\r\n\r\n");
    sent.and_then(|()| stream.read_to_string(&mut response)).map_err(|error| error.to_string())?;
    ensure(response.starts_with("HTTP/1.1 200"), response)
}

fn proxy_pids(cluster: &DevCluster, host: &str) -> Vec<i32> {
    let daemon = format!("/proc/{}/ns/net", cluster.daemon_pid(host));
    let processes = process::processes_in_netns(&[process::netns_inode(Path::new(&daemon)).unwrap()]);
    let proxies = processes.iter().filter(|line| line.contains(" ingress-proxy "));
    proxies.map(|line| line.split(' ').next().unwrap().parse().unwrap()).collect()
}

#[test]
fn proxy_outlives_its_daemon_and_is_restarted_if_it_dies() {
    let cluster = DevCluster::up();
    cluster.load_images();
    cluster.apply(&(pods::service("web").trim_start().to_owned() + "---" + &pods::deployment("web", 2)));
    let settings = json!({
        "apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "quorate-network", "namespace": "kube-system"},
        "data": {"cluster-address": CLUSTER_ADDRESS},
    });
    cluster.apply(&settings.to_string());
    let ingress = json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": {"name": "web"},
        "spec": {"defaultBackend": {"service": {"name": "web", "port": {"number": 80}}}},
    });
    cluster.apply(&ingress.to_string());
    wait_for("two ready pods", WAIT_TIMEOUT, || pods::ready(&cluster, "web", 2, &HOSTS));
    wait_for("the Ingress", WAIT_TIMEOUT, || get(connect()?));
    cluster.settle();
    let holds = |host: &&str| cluster.exec_on(host, "ip address").stdout.contains(&format!(" {CLUSTER_ADDRESS}/32 "));
    let holder = HOSTS.into_iter().find(holds).unwrap();
    let proxies = proxy_pids(&cluster, holder);
    assert_eq!(proxies.len(), 1);

    let is_done = AtomicBool::new(false);
    let started = now();
    thread::scope(|scope| {
        scope.spawn(|| {
            // The deadline ends the load if the other thread panics.
            while !is_done.load(SeqCst) && started.elapsed() < 2 * WAIT_TIMEOUT {
                connect().and_then(get).unwrap();
                sleep_for(REQUEST_INTERVAL);
            }
        });
        let open = connect().unwrap();
        process::terminate_and_wait(cluster.daemon_pid(holder));
        let _ = cluster.run_ok(&format!("dev start {holder}"));
        get(open).unwrap();
        cluster.settle();
        is_done.store(true, SeqCst);
    });
    assert_eq!(proxy_pids(&cluster, holder), proxies, "the new daemon must adopt the proxy");

    process::kill_and_wait(proxies[0]);
    wait_for("a new proxy", WAIT_TIMEOUT, || get(connect()?));

    let _ = cluster.run_ok("delete ingress web");
    for host in HOSTS {
        wait_for("the proxy to exit", WAIT_TIMEOUT, || ensure(proxy_pids(&cluster, host).is_empty(), host));
    }
}
