//! Service availability during rolling updates, scaling and node drains.

use std::{
    io::{self, Read as _, Write as _},
    net::{SocketAddr, TcpStream},
    sync::atomic::{AtomicBool, AtomicUsize, Ordering},
    thread,
    time::Duration,
};

use parking_lot::Mutex;
use quorate_tests::e2e::{
    cluster::{DevCluster, HOSTS, WAIT_TIMEOUT},
    dns, pods,
    wait::{format_seconds, now, sleep_for, wait_for},
};

/// Minimum number of requests. Override it with, for example, `REQUESTS=50000`.
const REQUESTS: usize = 10_000;

/// Number of clients per host. With `REQUEST_INTERVAL`, each host sends 200 requests per second.
const CLIENTS: usize = 4;
const REQUEST_INTERVAL: Duration = Duration::from_millis(20);

/// Timeout for a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Fetches a page from the Service on a new connection.
fn fetch(service: SocketAddr) -> io::Result<()> {
    let mut stream = TcpStream::connect_timeout(&service, RESPONSE_TIMEOUT)?;
    stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    match response.starts_with("HTTP/1.1 200") && response.contains("hello from ") {
        true => Ok(()),
        false => Err(io::Error::other(format!("unexpected response: {response:?}"))),
    }
}

/// Request counts and failures, shared by all clients.
#[derive(Default)]
struct LoadGenerator {
    requests: AtomicUsize,
    failures: Mutex<Vec<String>>,
    stop: AtomicBool,
}

impl LoadGenerator {
    fn run_client(&self, host: &str, service: SocketAddr) {
        let mut due = now();
        while !self.stop.load(Ordering::Relaxed) {
            let fetched = fetch(service);
            self.requests.fetch_add(1, Ordering::Relaxed);
            if let Err(error) = fetched {
                self.failures.lock().push(format!("{host}, request {}: {error}", self.count()));
            }
            due += REQUEST_INTERVAL;
            sleep_for(due.saturating_duration_since(now()));
        }
    }

    fn count(&self) -> usize {
        self.requests.load(Ordering::Relaxed)
    }
}

/// Stops the clients on drop, even if the test fails.
struct StopGuard<'a>(&'a LoadGenerator);

impl Drop for StopGuard<'_> {
    fn drop(&mut self) {
        self.0.stop.store(true, Ordering::Relaxed);
    }
}

#[test]
fn no_request_is_lost_during_rollout_scaling_or_drain() {
    let min_requests =
        std::env::var("REQUESTS").ok().and_then(|min_requests| min_requests.parse().ok()).unwrap_or(REQUESTS);
    let cluster = DevCluster::up();
    cluster.load_images();
    let deployment = |replicas, release: usize| {
        let text = pods::deployment("web", replicas);
        // Half of the grace period is for the nodes to remove the pod from their endpoints.
        let text = text.replace("terminationGracePeriodSeconds: 1", "terminationGracePeriodSeconds: 4");
        text.replace(
            "      labels:\n        app: web\n    spec",
            &format!("      labels:\n        app: web\n        release: r{release}\n    spec"),
        )
    };
    cluster.apply(
        &(pods::service("web").trim_start().to_owned()
            + "---"
            + &pods::disruption_budget("web", 3)
            + "---"
            + &deployment(10, 0)),
    );
    wait_for("ten ready pods", WAIT_TIMEOUT, || pods::ready(&cluster, "web", 10, &HOSTS));
    let shown = cluster.json("get service web").unwrap();
    let address = shown["spec"]["clusterIP"].as_str().unwrap();
    let service: SocketAddr = format!("{address}:80").parse().unwrap();
    for host in HOSTS {
        wait_for("a page on every host", WAIT_TIMEOUT, || {
            dns::in_host_netns(host, || fetch(service)).map_err(|error| error.to_string())
        });
    }

    let load = LoadGenerator::default();
    let started = now();
    thread::scope(|scope| {
        for host in HOSTS {
            for _ in 0..CLIENTS {
                let load = &load;
                scope.spawn(move || dns::in_host_netns(host, || load.run_client(host, service)));
            }
        }
        let _stop_guard = StopGuard(&load);
        let mut release = 0;
        while release == 0 || load.count() < min_requests {
            release += 1;
            for replicas in [10, 5, 10] {
                cluster.apply(&deployment(replicas, release));
                wait_for("only ready pods of this release", WAIT_TIMEOUT, || {
                    let pods = pods::ready(&cluster, &format!("web,release=r{release}"), replicas as usize, &HOSTS)?;
                    let all = pods::list_pods(&cluster, "web")?;
                    if all.len() == pods.len() { Ok(()) } else { Err(format!("{all:#?}")) }
                });
            }
            for host in HOSTS {
                let _ = cluster.run_ok(&format!("drain {host} --timeout 2m"));
                let pods = pods::list_pods(&cluster, "web").unwrap();
                assert!(pods.iter().all(|pod| pod.node != host), "{host} must have no pods after the drain: {pods:#?}");
                let _ = cluster.run_ok(&format!("uncordon {host}"));
            }
        }
    });
    let (count, failures) = (load.count(), load.failures.into_inner());
    println!("{count} requests in {}, {} lost", format_seconds(started.elapsed()), failures.len());
    assert!(failures.is_empty(), "{} of {count} requests were lost:\n{}", failures.len(), failures.join("\n"));
}
