use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpListener,
};

use super::*;

const TARGET: Target<'_> = Target { host: "hooks.test", port: 443, is_tls: true };

fn environment(proxy: &str) -> ProxyEnvironment {
    ProxyEnvironment::read(|name| match name {
        "https_proxy" => Some(proxy.to_owned()),
        "NO_PROXY" => Some(".corp.test, 198.51.100.0/24,".to_owned()),
        _ => Some(String::new()),
    })
}

fn addresses(list: &str) -> Vec<SocketAddr> {
    list.split_whitespace().map(|text| SocketAddr::new(text.parse().unwrap(), 443)).collect()
}

#[test]
fn only_outside_addresses_and_unknown_names_are_proxied() {
    let is_node = |address| address == IpAddr::from([203, 0, 113, 1]);
    let is_proxied = |target, list: &str| {
        environment("proxy.test:3128").select_resolved(target, &addresses(list), &is_node).unwrap().is_some()
    };
    for list in ["", "192.0.2.1", "2001:db8::1 203.0.113.2"] {
        assert!(is_proxied(TARGET, list), "{list}");
        assert!(!is_proxied(Target { is_tls: false, ..TARGET }, list), "{list}");
        for host in ["CA.corp.test", "localhost"] {
            assert!(!is_proxied(Target { host, ..TARGET }, list), "{host}");
        }
    }
    let private = ["10.0.0.1", "::ffff:192.168.0.1", "100.64.0.1", "::1", "fe80::1", "2001:db8::1 fd00::1"];
    for list in private.into_iter().chain(["203.0.113.1", "198.51.100.7"]) {
        assert!(!is_proxied(TARGET, list), "{list}");
    }
}

#[test]
fn unusable_proxy_fails_only_the_requests_that_need_it() {
    let select =
        |list| environment("socks5://ada:s3cret@proxy.test").select_resolved(TARGET, &addresses(list), &|_| false);
    assert_eq!(select("10.0.0.1").unwrap(), None);
    let message = select("192.0.2.1").unwrap_err().to_string();
    assert!(message.contains("`HTTPS_PROXY`") && !message.contains("s3cret"), "{message}");
}

#[tokio::test]
async fn proxy_receives_the_checked_addresses_instead_of_the_name() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let environment = environment(&listener.local_addr().unwrap().to_string());
    let proxy = async {
        for (target, status) in [("[2001:db8::1]:443", 503), ("192.0.2.1:443", 200)] {
            let mut stream = BufReader::new(listener.accept().await.unwrap().0);
            let mut head = String::new();
            while stream.read_line(&mut head).await.unwrap() > 2 {}
            assert_eq!(head, format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n\r\n"));
            stream.write_all(format!("HTTP/1.1 {status} X\r\n\r\n").as_bytes()).await.unwrap();
        }
    };
    let allowed = addresses("2001:db8::1 192.0.2.1");
    let (connected, ()) = tokio::join!(environment.connect_checked(TARGET, &allowed, &|_| false), proxy);
    connected.unwrap();
}
