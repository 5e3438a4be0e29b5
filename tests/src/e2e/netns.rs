//! Clients and servers of the test process inside the network namespaces of hosts and pods.
//!
//! A server greets each client with its own name and the client's address, so one exchange shows
//! where a connection went and whether it was translated.

use std::{
    fs::{self, File},
    io::{self, BufRead as _, BufReader, Write as _},
    net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket},
    thread,
    time::Duration,
};

use nix::sched::{CloneFlags, setns};

use super::{
    cluster::{DevCluster, WAIT_TIMEOUT},
    pods,
    wait::wait_for,
};

/// Timeout for a response that is expected to arrive.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// A network namespace.
#[derive(Debug)]
pub struct Netns {
    /// The name of the host or the pod.
    pub name: String,
    /// Its address.
    pub address: IpAddr,
    file: File,
}

/// A server's first line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Greeting {
    /// The name of the server's host or pod.
    pub server: String,
    /// The client's address, as the server sees it.
    pub client: IpAddr,
}

impl Greeting {
    fn parse(line: &str) -> io::Result<Self> {
        let parts =
            line.trim().split_once(' ').and_then(|(server, client)| Some((server.to_owned(), client.parse().ok()?)));
        parts
            .map(|(server, client)| Self { server, client })
            .ok_or_else(|| io::Error::other(format!("no greeting: {line:?}")))
    }
}

impl Netns {
    /// Returns the namespace of the test, which is on the hosts' LAN but outside the cluster.
    ///
    /// # Panics
    /// If there is no dev cluster.
    #[must_use]
    pub fn outside() -> Self {
        let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
        socket.connect("10.99.0.1:9").unwrap();
        Self {
            name: "outside".to_owned(),
            address: socket.local_addr().unwrap().ip(),
            file: File::open("/proc/self/ns/net").unwrap(),
        }
    }

    /// Returns the namespace of a host, such as `n1`.
    ///
    /// # Panics
    /// If the host does not exist.
    #[must_use]
    pub fn host(name: &str) -> Self {
        let file = File::open(format!("/run/netns/quorate-{name}")).unwrap();
        Self { name: name.to_owned(), address: format!("10.99.0.{}", &name[1..]).parse().unwrap(), file }
    }

    /// Waits until a pod is ready, and returns its namespace.
    ///
    /// # Panics
    /// If the pod does not become ready.
    #[must_use]
    pub fn pod(cluster: &DevCluster, namespace: &str, name: &str) -> Self {
        let _ = cluster.run_ok(&format!("wait -n {namespace} pod/{name} --for condition=Ready --timeout 120s"));
        let pod = cluster.json(&format!("get -n {namespace} pod {name}")).unwrap();
        let (host, address) = (pod["spec"]["nodeName"].as_str().unwrap(), pod["status"]["podIP"].as_str().unwrap());
        let container =
            wait_for("the pod's container", WAIT_TIMEOUT, || pods::container(cluster, host, &format!("_{name}_")));
        let mut processes = fs::read_dir("/proc").unwrap().map(|entry| entry.unwrap().path());
        let process = processes
            .find(|path| fs::read_to_string(path.join("cgroup")).is_ok_and(|groups| groups.contains(&container)));
        Self {
            name: name.to_owned(),
            address: address.parse().unwrap(),
            file: File::open(process.unwrap().join("ns/net")).unwrap(),
        }
    }

    /// Returns this namespace's address with a port.
    #[must_use]
    pub const fn port(&self, port: u16) -> SocketAddr {
        SocketAddr::new(self.address, port)
    }

    /// Runs `act` on a temporary thread in this namespace.
    ///
    /// # Panics
    /// If the namespace cannot be entered.
    pub fn enter<T: Send>(&self, act: impl FnOnce() -> T + Send) -> T {
        thread::scope(|scope| {
            let entered = scope.spawn(|| {
                setns(&self.file, CloneFlags::CLONE_NEWNET).unwrap();
                act()
            });
            entered.join().unwrap()
        })
    }

    /// Serves a TCP and a UDP port on all addresses until the test ends. Over TCP, the greeting is
    /// followed by an echo.
    ///
    /// # Panics
    /// If the port is in use.
    pub fn serve(&self, port: u16) {
        let all = wildcard(self.port(port));
        let (tcp, udp) = self.enter(|| (TcpListener::bind(all).unwrap(), UdpSocket::bind(all).unwrap()));
        let name = self.name.clone();
        let greeting = move |client: SocketAddr| format!("{name} {}\n", client.ip().to_canonical());
        let udp_greeting = greeting.clone();
        thread::spawn(move || {
            while let Ok((mut stream, client)) = tcp.accept() {
                let greeting = greeting(client);
                thread::spawn(move || {
                    stream.write_all(greeting.as_bytes()).and_then(|()| io::copy(&mut &stream, &mut &stream))
                });
            }
        });
        thread::spawn(move || {
            let mut buffer = vec![0; 65_536];
            while let Ok((_, client)) = udp.recv_from(&mut buffer) {
                // A policy may forbid the response, which the client then misses.
                udp.send_to(udp_greeting(client).as_bytes(), client).unwrap_or_default();
            }
        });
    }

    /// Opens a TCP connection and reads the greeting.
    ///
    /// # Errors
    /// If the connection is refused, or silent for `timeout`.
    pub fn connect_within(&self, to: SocketAddr, timeout: Duration) -> io::Result<(Greeting, TcpStream)> {
        let stream = self.enter(|| TcpStream::connect_timeout(&to, timeout))?;
        stream.set_read_timeout(Some(timeout))?;
        let mut line = String::new();
        BufReader::new(&stream).read_line(&mut line)?;
        Ok((Greeting::parse(&line)?, stream))
    }

    /// Returns the greeting of a TCP server.
    ///
    /// # Errors
    /// Describes the failure.
    pub fn tcp(&self, to: SocketAddr) -> Result<Greeting, String> {
        let connected = self.connect_within(to, RESPONSE_TIMEOUT);
        connected.map(|(greeting, _)| greeting).map_err(|error| format!("{} to {to}: {:?}", self.name, error.kind()))
    }

    /// Opens a UDP socket that is connected to `to`.
    ///
    /// # Errors
    /// If there is no route.
    pub fn udp_socket(&self, to: SocketAddr) -> io::Result<UdpSocket> {
        let socket = self.enter(|| UdpSocket::bind((wildcard(to).ip(), 0)))?;
        socket.connect(to)?;
        Ok(socket)
    }
}

/// Returns the wildcard of an address's family, with the same port.
fn wildcard(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(if address.is_ipv4() { [0_u8; 4].into() } else { [0_u8; 16].into() }, address.port())
}

/// Sends a datagram of `size` bytes, and returns the greeting.
///
/// # Errors
/// If no response arrives within `timeout`.
pub fn exchange(socket: &UdpSocket, size: usize, timeout: Duration) -> io::Result<Greeting> {
    socket.set_read_timeout(Some(timeout))?;
    socket.send(&vec![0; size])?;
    let mut buffer = [0; 256];
    let length = socket.recv(&mut buffer)?;
    Greeting::parse(&String::from_utf8_lossy(&buffer[..length]))
}
