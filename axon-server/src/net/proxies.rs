//! Finds the address of a client behind trusted HTTP proxies.

use axum::http::HeaderMap;
use ipnet::IpNet;
use std::net::{IpAddr, SocketAddr};

/// Parses a network, or a single address.
///
/// # Errors
/// One line, with an example.
pub fn parse_network(text: &str) -> Result<IpNet, String> {
    let parsed = text.parse().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
    parsed.map_err(|_| format!("{text:?} is not a network: use a value such as 10.0.0.0/8"))
}

/// Returns the address of the client whose request has arrived from `peer`.
///
/// Each proxy appends the address of its own peer to `X-Forwarded-For`. So the header is read from
/// the right, up to the first address that is not `trusted`. The client may have forged the rest.
#[must_use]
pub fn client_behind(trusted: &[IpNet], peer: IpAddr, headers: &HeaderMap) -> IpAddr {
    let is_trusted = |address: IpAddr| trusted.iter().any(|network| network.contains(&address));
    if !is_trusted(peer) {
        return peer;
    }

    // As bytes, so that a client cannot hide the proxy's entry by sending invalid text before it.
    let lines = headers.get_all("x-forwarded-for").iter().rev();
    let entries = lines.flat_map(|line| line.as_bytes().rsplit(|byte| *byte == b','));

    let mut client = peer;
    for address in entries.map_while(parse_entry) {
        client = address;
        if !is_trusted(client) {
            break;
        }
    }
    client
}

/// Parses an address, to which some proxies add the port.
fn parse_entry(entry: &[u8]) -> Option<IpAddr> {
    let text = str::from_utf8(entry).ok()?.trim();
    let address = text.parse::<SocketAddr>().map(|socket| socket.ip()).or_else(|_| text.parse());
    Some(address.ok()?.to_canonical())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use axum::http::HeaderValue;

    #[test]
    fn only_the_entries_of_trusted_proxies_count() {
        let trusted = [parse_network("10.0.0.0/8").unwrap()];
        for (peer, lines, client) in [
            ("192.0.2.1", "192.0.2.9", "192.0.2.1"),
            ("10.0.0.1", "", "10.0.0.1"),
            ("10.0.0.1", "192.0.2.9, 192.0.2.1, 10.0.0.2", "192.0.2.1"),
            ("10.0.0.1", "192.0.2.9\n192.0.2.1", "192.0.2.1"),
            ("10.0.0.1", "192.0.2.9, unknown", "10.0.0.1"),
            ("10.0.0.1", "\u{ff}, ::ffff:192.0.2.1", "192.0.2.1"),
            ("10.0.0.1", "[2001:db8::1]:4711", "2001:db8::1"),
        ] {
            let mut headers = HeaderMap::new();
            for line in lines.lines() {
                headers
                    .append("x-forwarded-for", HeaderValue::from_bytes(line.as_bytes()).unwrap());
            }
            let found = client_behind(&trusted, peer.parse().unwrap(), &headers);
            assert_eq!(found.to_string(), client, "{lines:?} from {peer}");
        }
    }
}
