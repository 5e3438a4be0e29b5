//! Automatic failovers: power cuts and partitions under clients that reach every node, and the faults that must cause none.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::{self, BufRead as _, BufReader, Write as _},
    net::{SocketAddr, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    thread,
    time::Duration,
};

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use parking_lot::Mutex;
use quorate_proto::clock::Timestamp;
use quorate_tests::e2e::{
    cluster::{DevCluster, HOSTS, WAIT_TIMEOUT},
    compose::ProjectDirectory,
    wait::{ensure, format_seconds, sleep_for, unix_now, wait_for},
};

use super::{boot, check_orders, cuts, deploy_databases, exec, last_order, standby, wait_for_problem, wait_for_round};

const CLUSTER_ADDRESS: &str = "10.99.0.199";

/// Longer than the lease and the failover delay, so that either would have shown.
const PAST_FAILOVER: Duration = Duration::from_secs(40);

/// The till acknowledges a ticket once all three databases have it, and names the run of its container.
const TILL: &str = r#"
  till:
    image: guestbook/postgres:1
    restart: always
    user: root
    stop_grace_period: 1s
    environment: {PGHOST: /tmp, PGUSER: postgres, MYSQL_UNIX_PORT: /tmp/maria}
    ports: ["7000:7000"]
    command:
      - sh
      - -ec
      - |
        table='create table if not exists tickets (id int primary key)'
        psql -c "$$table"; mariadb shop -e "$$table"; sqlite3 -cmd '.timeout 9000' /sqlite/db "$$table"
        read run </proc/sys/kernel/random/uuid; export run
        exec busybox nc -ll -p 7000 -e sh -ec 'while read id; do insert="insert into tickets values ($$id)"
          sqlite3 -cmd ".timeout 9000" /sqlite/db "$$insert"; mariadb shop -e "$$insert"; psql -qc "$$insert"; echo $$run; done'
    volumes: ["sqlite:/sqlite", "cache:/tmp"]
    depends_on: [writer]
x-quorate: {standby: {exclude: [cache, ./tmp]}}
"#;

const FILE_TILL: &str = r#"
name: shop
x-quorate: {standby: true}
services:
  till:
    image: guestbook/nginx:1
    restart: always
    user: root
    stop_grace_period: 1s
    ports: ["7000:7000"]
    command: [sh, -ec, 'read run </proc/sys/kernel/random/uuid; export run;
      exec busybox nc -ll -p 7000 -e sh -ec "while read id; do echo \$$id >>/files/tickets; echo \$$run; done"']
    volumes: ["files:/files"]
volumes: {files: }
"#;

#[derive(Debug, Clone)]
struct Ticket {
    id: u64,
    /// The Unix time of its acknowledgement.
    time: Duration,
    run: String,
    address: String,
}

/// Clients that keep their connections open, and buy tickets until this is dropped.
#[derive(Default)]
struct Clients {
    next_id: AtomicU64,
    tickets: Mutex<Vec<Ticket>>,
}

impl Clients {
    fn start(addresses: impl IntoIterator<Item = String>) -> Arc<Self> {
        let clients = Arc::new(Self::default());
        for address in addresses {
            let clients = Arc::downgrade(&clients);
            thread::spawn(move || {
                let mut connection = None;
                while let Some(clients) = clients.upgrade() {
                    if clients.buy(&address, &mut connection).is_err() {
                        connection = None;
                    }
                    sleep_for(Duration::from_millis(500));
                }
            });
        }
        clients
    }

    fn buy(&self, address: &str, connection: &mut Option<BufReader<TcpStream>>) -> io::Result<()> {
        let server = SocketAddr::new(address.parse().unwrap(), 7000);
        let stream = match connection {
            Some(stream) => stream,
            None => connection.insert(BufReader::new(TcpStream::connect_timeout(&server, Duration::from_secs(1))?)),
        };
        stream.get_ref().set_read_timeout(Some(Duration::from_secs(10)))?;
        let (id, mut run) = (self.next_id.fetch_add(1, Ordering::Relaxed), String::new());
        stream.get_mut().write_all(format!("{id}\n").as_bytes())?;
        if stream.read_line(&mut run)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.tickets.lock().push(Ticket { id, time: unix_now(), run, address: address.to_owned() });
        Ok(())
    }

    /// Waits for a ticket from now on that satisfies `is_wanted`.
    fn next(&self, is_wanted: impl Fn(&Ticket) -> bool) -> Ticket {
        let since = unix_now();
        wait_for("a ticket", WAIT_TIMEOUT * 3, || {
            let tickets = self.tickets.lock();
            let found = tickets.iter().find(|ticket| ticket.time > since && is_wanted(ticket));
            found.cloned().ok_or_else(|| format!("{:?}", tickets.last()))
        })
    }

    fn assert_one_writer_at_a_time(&self) {
        let mut tickets = self.tickets.lock().clone();
        tickets.sort_by_key(|ticket| ticket.time);
        tickets.dedup_by(|later, earlier| later.run == earlier.run);
        let runs: BTreeSet<&String> = tickets.iter().map(|ticket| &ticket.run).collect();
        assert_eq!(runs.len(), tickets.len(), "{tickets:?}");
    }

    /// Checks that one run of the till serves at an address now, and without a pause until a failover would have happened.
    fn assert_undisturbed(&self, address: &str) {
        let first = self.next(|ticket| ticket.address == address);
        sleep_for(PAST_FAILOVER);
        self.next(|ticket| ticket.address == address);
        let mut tickets = self.tickets.lock().clone();
        tickets.retain(|ticket| ticket.address == address && ticket.time >= first.time);
        for [earlier, later] in tickets.array_windows() {
            // A failed attempt uses an ID up.
            assert!(later.run == first.run && later.id == earlier.id + 1, "{earlier:?} {later:?}");
        }
    }
}

fn address_of(host: &str) -> String {
    format!("10.99.0.{}", &host[1..])
}

/// Waits until a standby would take over, and returns the primary, the standby node and the third.
fn wait_until_armed(cluster: &DevCluster) -> [&'static str; 3] {
    let armed = wait_for("the standby to be armed", WAIT_TIMEOUT * 3, || {
        let standby = standby(cluster)?;
        ensure(standby["isArmed"] == true, standby.to_string()).map(|()| standby)
    });
    let mut hosts = HOSTS;
    hosts.sort_by_key(|host| (armed["primary"] != *host, armed["node"] != *host));
    hosts
}

/// Returns the start of the period of writes that the one problem of a takeover names, as a Unix time.
fn announced_loss(cluster: &DevCluster, primary: &str) -> Duration {
    wait_for_problem(cluster, &["FailedOver", &format!("are set aside on node {primary}")]);
    let problems = cluster.run("problems").stdout;
    assert!(problems.matches("FailedOver").count() == 1 && !problems.contains("DataLeftBehind"), "{problems}");
    let claims = cluster.json("get pvc -n shop").unwrap();
    let claims = claims["items"].as_array().unwrap().iter().map(|claim| &claim["metadata"]);
    let with_left_data = claims.filter(|metadata| metadata["annotations"]["quorate.dev/left-data"].is_string()).count();
    let named = problems.split("annotate pvc ").nth(1).unwrap().split(" -n ").next().unwrap().split(' ').count();
    let announces_rest = problems.contains(&format!("further claims ({})", with_left_data - named));
    assert!(named == with_left_data || announces_rest, "{problems}");
    let start = problems.split("its writes from ").nth(1).unwrap().split(' ').next().unwrap();
    start.parse::<Timestamp>().unwrap().as_duration().unsigned_abs()
}

/// Cuts the primary's power and its links to the other nodes in turn. The clients still reach a node that is cut off.
fn lose_primary(default_cuts: u32) {
    let cluster = DevCluster::up();
    assert!(cluster.run_ok(&format!("address {CLUSTER_ADDRESS}")).contains(CLUSTER_ADDRESS));
    for used in ["10.99.0.1", "10.99.0.254"] {
        cluster.run(&format!("address {used}")).assert_error(1, &[used]);
    }
    let summary = deploy_databases(&cluster, TILL);
    assert!(summary.contains("after 30 s without its node, the project starts there by itself"), "{summary}");
    assert!(summary.contains("but cache would start empty there"), "{summary}");
    let clients = Clients::start(HOSTS.map(address_of).into_iter().chain([CLUSTER_ADDRESS.to_owned()]));
    let mut figures = BTreeMap::<&str, Vec<Duration>>::new();
    for cut in 0..cuts(default_cuts) {
        let (known, old) = (last_order(&cluster), clients.next(|ticket| ticket.address == CLUSTER_ADDRESS));
        wait_for_round(&cluster);
        let [primary, node, third] = wait_until_armed(&cluster);
        assert!(cluster.run_ok(&format!("explain loss node/{primary}")).contains("its standby takes over after 30 s"));
        // The faults fall on all phases of a round.
        sleep_for(Duration::from_secs(u64::from(cut) * 7 % 10));
        let (is_power_cut, host, lost_at) = (cut % 2 == 0, ProjectDirectory::new(&cluster, primary, "/"), unix_now());
        if is_power_cut {
            let _ = cluster.run_ok(&format!("dev kill --power {primary}"));
        } else {
            let others = format!("{{ {}, {} }}", address_of(node), address_of(third));
            let chain = |hook, side| {
                format!("chain {hook} {{ type filter hook {hook} priority 0; ip {side} {others} drop; }};")
            };
            let _ = host.shell(&format!(
                "nft 'table ip cut {{ {} {} }}'",
                chain("input", "saddr"),
                chain("output", "daddr")
            ));
            clients.next(|ticket| ticket.run == old.run);
        }
        let first = clients.next(|ticket| ticket.run != old.run);
        clients.next(|ticket| ticket.run == first.run && ticket.address == address_of(node));
        if is_power_cut {
            clients.next(|ticket| ticket.run == first.run && ticket.address == CLUSTER_ADDRESS);
            boot(&cluster, primary);
        } else {
            let _ = host.shell("nft delete table ip cut");
        }
        cluster.wait_for_voters();
        check_orders(&cluster, known);

        let count = |query: &str| exec(&cluster, "till", &format!("{query} 'select id from tickets'"));
        let stored = ["psql -Atc", "mariadb -N shop -e", "sqlite3 -cmd '.timeout 9000' /sqlite/db"].map(count);
        let stored = stored.map(|ids| ids.lines().map(|id| id.parse().unwrap()).collect::<BTreeSet<u64>>());
        let mut lost = clients.tickets.lock().clone();
        lost.retain(|ticket| ticket.run == old.run && !stored.iter().all(|ids| ids.contains(&ticket.id)));
        let first_lost = lost.iter().map(|ticket| ticket.time).min().unwrap_or(lost_at);
        assert!(first_lost >= announced_loss(&cluster, primary), "{lost:?}");
        clients.assert_one_writer_at_a_time();
        let _ = cluster.run_ok("annotate pvc --all -n shop quorate.dev/left-data-");
        if is_power_cut {
            figures.entry("power cut to the first commit").or_default().push(first.time.saturating_sub(lost_at));
            figures.entry("writes lost in a power cut").or_default().push(lost_at.saturating_sub(first_lost));
        }
    }
    for (name, mut times) in figures {
        times.sort();
        let [median, worst] = [times[times.len() / 2], times[times.len() - 1]].map(format_seconds);
        println!("{name}: median {median}, worst {worst}, of {}", times.len());
    }
}

#[test]
fn databases_come_back_by_themselves_with_one_writer() {
    lose_primary(2);
}

#[test]
fn long_databases_come_back_from_thirty_faults() {
    lose_primary(30);
}

fn deploy_file_till(file: &str) -> DevCluster {
    let cluster = DevCluster::up();
    cluster.load_guestbook_images();
    fs::write(cluster.directory().join("compose.yaml"), file).unwrap();
    let _ = cluster.run_ok("compose up");
    cluster
}

fn stop_daemon(cluster: &DevCluster, host: &str, signal: Signal) {
    let daemon = Pid::from_raw(cluster.daemon_pid(host));
    kill(daemon, signal).unwrap();
    let is_running = || fs::read_to_string(format!("/proc/{daemon}/cmdline")).is_ok_and(|command| !command.is_empty());
    wait_for("the daemon to exit", WAIT_TIMEOUT * 2, || ensure(!is_running(), String::new()));
}

#[test]
fn stopped_daemon_causes_no_failover_and_a_shutdown_loses_nothing() {
    let cluster = deploy_file_till(FILE_TILL);
    let [primary, node, _] = wait_until_armed(&cluster);
    let clients = Clients::start([address_of(primary)]);
    stop_daemon(&cluster, primary, Signal::SIGTERM);
    clients.assert_undisturbed(&address_of(primary));
    let _ = cluster.run_ok(&format!("dev start {primary}"));
    cluster.wait_for_voters();
    assert_eq!(wait_until_armed(&cluster)[..2], [primary, node]);

    stop_daemon(&cluster, primary, Signal::SIGUSR1);
    let _ = cluster.run_ok(&format!("dev kill --power {primary}"));
    let stored = exec(&cluster, "till", "cat /files/tickets");
    let stored: BTreeSet<u64> = stored.lines().map(|id| id.parse().unwrap()).collect();
    assert!(clients.tickets.lock().iter().all(|ticket| stored.contains(&ticket.id)));
    assert!(!cluster.run("problems").stdout.contains("FailedOver"));
}

#[test]
fn primary_stops_only_without_both_peers_and_its_owner_can_overrule_that() {
    let cluster = deploy_file_till(FILE_TILL);
    let [primary, node, third] = wait_until_armed(&cluster);
    let clients = Clients::start([address_of(primary)]);
    let _ = cluster.run_ok(&format!("dev kill --power {node}"));
    clients.assert_undisturbed(&address_of(primary));
    let _ = cluster.run_ok(&format!("dev start {node}"));
    cluster.wait_for_voters();
    wait_until_armed(&cluster);

    let _ = cluster.run_ok(&format!("dev kill --power {node} {third}"));
    wait_for("the node to say that it is cut off", WAIT_TIMEOUT * 2, || {
        let status = cluster.run(&format!("status --endpoint {}:7443", address_of(primary)));
        ensure(status.stdout.contains("quorate serve-alone"), status.to_string())
    });
    // The fence outlasts a boot without peers.
    let _ = cluster.run_ok(&format!("dev kill --power {primary}"));
    let (fenced_at, _) = (unix_now(), cluster.run_ok(&format!("dev start {primary}")));
    wait_for("the pod to start behind its fence", WAIT_TIMEOUT * 3, || {
        let fence = cluster.exec_on(primary, "nft list ruleset").stdout;
        ensure(fence.contains("table inet quorate_lease_"), fence)
    });
    sleep_for(PAST_FAILOVER / 4);
    assert!(clients.tickets.lock().iter().all(|ticket| ticket.time < fenced_at));

    let program = cluster.command("version").get_program().to_string_lossy().into_owned();
    let command = format!("{program} serve-alone --data-dir {}", cluster.data_dir(primary).display());
    assert!(cluster.exec_on(primary, &command).stderr.contains("not confirmed"));
    let _ = cluster.exec_on(primary, &format!("{command} --yes")).expect_success();
    let alone = clients.next(|_| true);
    for host in [node, third] {
        let _ = cluster.run_ok(&format!("dev start {host}"));
    }
    cluster.wait_for_voters();
    assert_eq!(wait_until_armed(&cluster)[0], primary);
    assert_eq!(clients.next(|_| true).run, alone.run);
}

#[test]
fn standby_takes_over_from_a_primary_that_is_lost_during_a_switch() {
    // The till ignores its stop signal, which keeps the switch in one phase.
    let cluster = deploy_file_till(&FILE_TILL.replace("stop_grace_period: 1s", "stop_grace_period: 20s"));
    let [primary, node, _] = wait_until_armed(&cluster);
    let clients = Clients::start([address_of(node)]);
    let before = clients.next(|_| true);
    let _ = cluster.run_ok("compose failover --no-wait");
    wait_for("the pod to be stopped", WAIT_TIMEOUT, || {
        let operations = cluster.run_ok("volume operations -n shop");
        ensure(operations.contains("Stopping"), operations)
    });
    let _ = cluster.run_ok(&format!("dev kill --power {primary}"));
    clients.next(|ticket| ticket.run != before.run);
    wait_for_problem(&cluster, &["FailedOver"]);
}
