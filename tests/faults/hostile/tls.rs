//! TLS handshakes that go wrong, as bytes.

use rand::RngExt;
use rand::rngs::StdRng;

/// The start of a handshake: a record with the beginning of a client's hello.
pub const CLIENT_HELLO: &[u8] = b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03";

/// Returns handshakes that every server must end: halves, old versions, other names, floods, and damaged ones.
pub fn handshakes(rng: &mut StdRng) -> Vec<(String, Vec<u8>)> {
    let current = hello(0x0303, &[0x0304], "localhost");
    let mut sent = vec![
        ("half a handshake".into(), current[..current.len() / 2].to_vec()),
        ("a handshake and nothing more".into(), current.clone()),
        ("a hundred handshakes at once".into(), current.repeat(100)),
        ("a handshake and an endless record".into(), [&current[..], &vec![0x16; 1 << 20]].concat()),
        ("a wrong name".into(), hello(0x0303, &[0x0304], "evil.example")),
        ("a long name".into(), hello(0x0303, &[0x0304], &"a".repeat(60_000))),
    ];
    for (version, name) in
        [(0x0300, "SSL 3"), (0x0301, "TLS 1.0"), (0x0302, "TLS 1.1"), (0x0303, "TLS 1.2")]
    {
        sent.push((name.into(), hello(version, &[], "localhost")));
        sent.push((format!("{name} as an extension"), hello(0x0303, &[version], "localhost")));
    }
    for number in 0..30 {
        let mut damaged = current.clone();
        for _ in 0..rng.random_range(1..4) {
            let at = rng.random_range(0..damaged.len());
            damaged[at] = rng.random();
        }
        sent.push((format!("damaged handshake {number}"), damaged));
    }
    sent
}

/// Returns the record of a client's hello (RFC 8446, 4.1.2) that offers `versions`, or only the `legacy` one.
fn hello(legacy: u16, versions: &[u16], name: &str) -> Vec<u8> {
    let with_length = |bytes: &[u8]| [&(bytes.len() as u16).to_be_bytes()[..], bytes].concat();
    let extension = |kind: u16, body: &[u8]| [&kind.to_be_bytes()[..], &with_length(body)].concat();
    let name = with_length(&[&[0][..], &with_length(name.as_bytes())].concat());
    let mut extensions = extension(0, &name);
    // The group x25519, with a key; signatures by Ed25519 and ECDSA.
    extensions.extend(extension(10, &[0, 2, 0, 0x1d]));
    extensions.extend(extension(13, &[0, 4, 8, 7, 4, 3]));
    extensions.extend(extension(51, &with_length(&[&[0, 0x1d, 0, 32][..], &[9; 32]].concat())));
    if !versions.is_empty() {
        let listed: Vec<u8> = versions.iter().flat_map(|version| version.to_be_bytes()).collect();
        extensions.extend(extension(43, &[&[listed.len() as u8][..], &listed].concat()));
    }
    let ciphers = with_length(&[0x13, 1, 0x13, 2, 0xc0, 0x2f]);
    let body =
        [&legacy.to_be_bytes()[..], &[7; 32], &[0], &ciphers, &[1, 0], &with_length(&extensions)]
            .concat();
    let length = (body.len() as u32).to_be_bytes();
    let handshake = [&[1][..], &length[1..], &body].concat();
    [&[0x16, 3, 1][..], &with_length(&handshake)].concat()
}
