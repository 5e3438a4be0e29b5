//! A site to which the faults of the grammar apply: hosts with several disks, and two name servers.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr, UdpSocket},
    process::Command,
    sync::Arc,
    thread,
    time::Duration,
};

use hickory_proto::{
    op::Message,
    rr::{RData, Record},
};
use parking_lot::Mutex;
use quorate_tests::e2e::{
    cluster::{DevCluster, HOSTS},
    netns::Netns,
    wait::sleep_for,
};

use super::{
    grammar::{Disk, DiskState, DnsAnswer, Fault},
    store,
};
use crate::pod_network::shell;

/// Addresses of the test itself on the hosts' LAN.
const NAME_SERVERS: [&str; 2] = ["10.99.0.254", "10.99.0.253"];

/// What one name server answers to the hosts for which it does not work.
type Answers = Arc<Mutex<BTreeMap<IpAddr, DnsAnswer>>>;

pub(super) struct Site<'a> {
    cluster: &'a DevCluster,
    name_servers: [Answers; 2],
}

/// Undoes a fault on drop, because a file system that stays frozen would hang the test's end.
pub(super) struct Injected<'a> {
    site: &'a Site<'a>,
    host: &'a str,
    fault: &'a Fault,
}

impl<'a> Site<'a> {
    #[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
    pub(super) fn prepare(cluster: &'a DevCluster) -> Self {
        let added = Command::new("ip").args(["address", "add", NAME_SERVERS[1], "dev", "lo"]).status();
        assert!(added.unwrap().success());
        let site = Self { cluster, name_servers: NAME_SERVERS.map(serve_names) };
        for host in HOSTS {
            site.mount_disks(host);
        }
        site
    }

    /// Gives a host that has just booted its other disks and its name servers.
    fn mount_disks(&self, host: &str) {
        let files = self.cluster.directory().join(host).display().to_string();
        for disk in [Disk::Volumes, Disk::HostPath, Disk::Unused] {
            let (image, path) = (format!("{files}-{disk:?}"), self.mount_point(host, disk));
            let create = format!("[ -e {image} ] || mkfs.ext4 -q -m 0 {image} 2G");
            shell(self.cluster, host, &format!("{create}; mkdir -p {path}; mount -o loop {image} {path}"));
        }
        let list = format!("printf 'nameserver %s\\n' {} >{files}-resolv.conf", NAME_SERVERS.join(" "));
        shell(self.cluster, host, &format!("{list}; mount --bind {files}-resolv.conf /etc/resolv.conf"));
    }

    fn mount_point(&self, host: &str, disk: Disk) -> String {
        let data_dir = self.cluster.data_dir(host);
        match disk {
            Disk::System => data_dir.parent().unwrap().display().to_string(),
            Disk::Volumes => data_dir.join("pods/volumes").display().to_string(),
            Disk::HostPath => "/var/lib/uploads".to_owned(),
            Disk::Unused => "/var/lib/unused".to_owned(),
        }
    }

    pub(super) fn inject(&'a self, host: &'a str, fault: &'a Fault) -> Injected<'a> {
        let injected = Injected { site: self, host, fault };
        let command = match fault {
            Fault::Firewall { chain, rule } => {
                format!("nft 'table inet site {{ chain rules {{ type filter hook {chain} priority 0; {rule}; }}; }}'")
            }
            Fault::FileSystem(disk, state) => {
                let path = self.mount_point(host, *disk);
                match state {
                    DiskState::Full => format!(
                        "fallocate -l $(($(stat -f -c '%a*%S*99/100' {path}))) {path}/filler; \
                         for size in 1M 4k; do dd if=/dev/zero of={path}/filler bs=$size oflag=append conv=notrunc,fsync \
                         || true; done"
                    ),
                    // The kernel does this after an I/O error, whatever files are open.
                    DiskState::ReadOnly => format!("mount -o remount,abort {path}"),
                    DiskState::Hung => format!("fsfreeze --freeze {path}"),
                }
            }
            Fault::NameServers { answer, is_only_first } => {
                for server in self.name_servers.iter().take(if *is_only_first { 1 } else { 2 }) {
                    server.lock().insert(Netns::host(host).address, *answer);
                }
                return injected;
            }
            Fault::Container(service, fault) => {
                store::inject(self.cluster, *service, *fault);
                return injected;
            }
        };
        shell(self.cluster, host, &command);
        injected
    }

    fn undo(&self, host: &str, fault: &Fault) {
        let run = |command: &str| drop(shell(self.cluster, host, command));
        match fault {
            Fault::Firewall { .. } => run("nft delete table inet site"),
            Fault::FileSystem(disk, DiskState::Full) => run(&format!("rm {}/filler", self.mount_point(host, *disk))),
            Fault::FileSystem(disk, DiskState::Hung) => run(&format!("fsfreeze -u {}", self.mount_point(host, *disk))),
            Fault::FileSystem(_, DiskState::ReadOnly) => {
                let _ = self.cluster.run_ok(&format!("dev kill --power {host}"));
                let _ = self.cluster.run_ok(&format!("dev start --no-daemon {host}"));
                self.mount_disks(host);
                let _ = self.cluster.run_ok("dev up");
            }
            Fault::NameServers { .. } => self.name_servers.iter().for_each(|server| server.lock().clear()),
            Fault::Container(service, _) => store::repair(self.cluster, *service),
        }
    }
}

impl Drop for Injected<'_> {
    fn drop(&mut self) {
        if !thread::panicking() || matches!(self.fault, Fault::FileSystem(_, DiskState::Hung)) {
            self.site.undo(self.host, self.fault);
        }
    }
}

/// Answers queries at an address until the test ends.
fn serve_names(address: &str) -> Answers {
    let socket = Arc::new(UdpSocket::bind((address, 53)).unwrap());
    let answers = Answers::default();
    let current = Arc::clone(&answers);
    thread::spawn(move || {
        let mut datagram = [0; 1500];
        while let Ok((size, client)) = socket.recv_from(&mut datagram) {
            let query = Message::from_vec(&datagram[..size]).unwrap();
            let answer = current.lock().get(&client.ip()).copied().unwrap_or(DnsAnswer::Right);
            let socket = Arc::clone(&socket);
            // The client may have lost its power meanwhile.
            thread::spawn(move || respond(query, answer).map(|response| socket.send_to(&response, client)));
        }
    });
    answers
}

fn respond(query: Message, answer: DnsAnswer) -> Option<Vec<u8>> {
    let mut response = Message::response(query.id, query.op_code);
    let record = Record::from_rdata(query.queries[0].name.clone(), 1, RData::A(Ipv4Addr::new(192, 0, 2, 1).into()));
    response.queries = query.queries;
    match answer {
        DnsAnswer::Right => response.answers.push(record),
        DnsAnswer::Slow => {
            sleep_for(Duration::from_millis(600));
            response.answers.push(record);
        }
        DnsAnswer::Silence => return None,
        DnsAnswer::Garbage => return Some(b"<html>Sign in to this network</html>".to_vec()),
        DnsAnswer::Truncated => response.metadata.truncation = true,
        DnsAnswer::Empty(code) => response.metadata.response_code = code,
    }
    Some(response.to_vec().unwrap())
}
