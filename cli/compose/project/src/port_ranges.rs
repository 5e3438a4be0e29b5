//! Runs of published ports, which are shown as ranges as in `docker ps` (pure).

/// Consecutive ports of one address and protocol.
struct PortRange<'a> {
    address: &'a str,
    /// The protocol, and what follows it.
    rest: &'a str,
    published: u32,
    target: u32,
    length: u32,
}

impl<'a> PortRange<'a> {
    /// Parses `ADDRESS:PUBLISHED->TARGET/PROTOCOL`.
    fn parse(text: &'a str) -> Option<Self> {
        let (outside, inside) = text.split_once("->")?;
        let ((address, published), (target, rest)) = (outside.rsplit_once(':')?, inside.split_once('/')?);
        let (published, target): (u16, u16) = (published.parse().ok()?, target.parse().ok()?);
        Some(Self { address, rest, published: published.into(), target: target.into(), length: 1 })
    }

    fn is_continued_by(&self, next: &Self) -> bool {
        let expected = (self.address, self.rest, self.published + self.length, self.target + self.length);
        (next.address, next.rest, next.published, next.target) == expected
    }

    fn format(&self) -> String {
        let range = |first: u32| match self.length {
            1 => first.to_string(),
            length => format!("{first}-{}", first + length - 1),
        };
        format!("{}:{}->{}/{}", self.address, range(self.published), range(self.target), self.rest)
    }
}

/// Returns the URLs among some addresses, and then their ports with each run as one range.
pub(crate) fn abridge(addresses: &[String]) -> Vec<String> {
    let mut ports: Vec<PortRange<'_>> = addresses.iter().filter_map(|address| PortRange::parse(address)).collect();
    ports.sort_by_key(|port| (port.address, port.rest, port.published));
    ports.dedup_by(|next, run| {
        let continues = run.is_continued_by(next);
        run.length += u32::from(continues);
        continues
    });
    let urls = addresses.iter().filter(|address| PortRange::parse(address).is_none()).cloned();
    urls.chain(ports.iter().map(PortRange::format)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consecutive_ports_of_one_protocol_become_a_range() {
        let mut addresses: Vec<String> = (10_000..=20_000).rev().map(|port| format!("*:{port}->{port}/udp")).collect();
        addresses.extend(["https://a.test/", "*:20001->20001/tcp", "*:20001->53/udp"].map(str::to_owned));
        let expected = ["https://a.test/", "*:20001->20001/tcp", "*:10000-20000->10000-20000/udp", "*:20001->53/udp"];
        assert_eq!(abridge(&addresses), expected);
    }
}
