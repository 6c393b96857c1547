//! Reads certificates, private keys and revocation lists in PEM.
//!
//! * Every block of a file is read, or the file is refused. A dropped revocation list would let a
//!   client in.
//! * No error has any content of the file, which may be a private key.

use rustls::InconsistentKeys;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;

/// The curves that tools offer and `ring` cannot sign with, and their object identifiers in DER.
const UNSUPPORTED_CURVES: [(&str, [u8; 7]); 3] = [
    ("P-224", [6, 5, 0x2b, 0x81, 4, 0, 0x21]),
    ("P-521", [6, 5, 0x2b, 0x81, 4, 0, 0x23]),
    ("secp256k1", [6, 5, 0x2b, 0x81, 4, 0, 0x0a]),
];

const CERTIFICATE: &str = "CERTIFICATE";
const REVOCATION_LIST: &str = "X509 CRL";
const PKCS8_KEY: &str = "PRIVATE KEY";
const RSA_KEY: &str = "RSA PRIVATE KEY";
const EC_KEY: &str = "EC PRIVATE KEY";

/// The labels that a file may have. Tools put the last four beside certificates and keys.
const LABELS: [&str; 9] = [
    CERTIFICATE,
    REVOCATION_LIST,
    PKCS8_KEY,
    RSA_KEY,
    EC_KEY,
    "EC PARAMETERS",
    "DH PARAMETERS",
    "PUBLIC KEY",
    "CERTIFICATE REQUEST",
];

/// The blocks of a PEM file.
pub struct PemFile(Vec<pem::Pem>);

opaque_debug!(PemFile);

impl PemFile {
    /// Parses the content of a file. Text around the blocks is ignored, and there may be no block.
    ///
    /// # Errors
    /// One line, if a block cannot be read.
    pub fn parse(bytes: &[u8]) -> Result<Self, String> {
        // Only the blocks must be ASCII. The text around them may be in any encoding.
        let (text, encoding, _) = encoding_rs::UTF_8.decode(bytes);
        let lines = text.lines().map(str::trim);
        let lines: Vec<&str> =
            lines.filter(|line| !line.is_empty() && !line.starts_with('#')).collect();
        let text = lines.join("\n");

        if text.contains("-BEGIN ENCRYPTED") || text.contains("Proc-Type: 4,ENCRYPTED") {
            return Err("the private key is encrypted: decrypt it with `openssl pkey`".into());
        }

        // A part in another encoding, or in DER, would pass for text around the blocks.
        let uppercase = text.to_ascii_uppercase();
        let is_binary = |letter: char| letter.is_ascii_control() && !letter.is_whitespace();
        let is_foreign = |letter: char| encoding != encoding_rs::UTF_8 && !letter.is_ascii();
        if count_borders(&uppercase, "BEGIN ") > 0
            && text.chars().any(|it| is_binary(it) || is_foreign(it))
        {
            return Err("a part of the file is in DER or in another encoding: convert all parts \
                        to PEM in UTF-8"
                .into());
        }

        // The parser skips an incomplete block, and its errors quote the text.
        let has_all = |blocks: &[pem::Pem]| {
            ["BEGIN ", "END "]
                .iter()
                .all(|marker| count_borders(&uppercase, marker) == blocks.len())
        };
        let Some(blocks) = pem::parse_many(&text).ok().filter(|blocks| has_all(blocks)) else {
            return Err("a PEM block is truncated or damaged: each needs a BEGIN line, base64 \
                        and an END line, with real line breaks"
                .into());
        };

        if let Some(index) = blocks.iter().position(|block| !LABELS.contains(&block.tag())) {
            return Err(format!(
                "PEM block {} has an unsupported type: expected {CERTIFICATE}, {PKCS8_KEY} or \
                 {REVOCATION_LIST}",
                index + 1
            ));
        }
        Ok(Self(blocks))
    }

    /// Returns the certificates, in their order.
    ///
    /// # Errors
    /// If there is none.
    pub fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, String> {
        let found: Vec<_> = self.contents(CERTIFICATE).map(|der| der.to_vec().into()).collect();
        if found.is_empty() { Err("no PEM certificate found".into()) } else { Ok(found) }
    }

    /// Returns the revocation lists, in DER.
    pub fn revocation_lists(&self) -> impl Iterator<Item = &[u8]> {
        self.contents(REVOCATION_LIST)
    }

    /// Combines the first private key of this file with its certificate `chain`.
    ///
    /// # Errors
    /// One line, if there is no usable key, or it is not that of the first certificate.
    pub fn certified_key(
        &self,
        chain: Vec<CertificateDer<'static>>,
    ) -> Result<CertifiedKey, String> {
        #[allow(deprecated, reason = "the provider with post-quantum algorithms needs cmake")]
        let provider = rustls::crypto::ring::default_provider();

        let key = self.private_key().ok_or("no PEM private key found")?;
        let loaded = provider.key_provider.load_private_key(key.clone_key());
        let key = loaded.map_err(|_| describe_unsupported(key.secret_der()))?;

        let certified = CertifiedKey::new(chain, key);
        match certified.keys_match() {
            Ok(()) | Err(rustls::Error::InconsistentKeys(InconsistentKeys::Unknown)) => {
                Ok(certified)
            }
            Err(rustls::Error::InconsistentKeys(_)) => {
                Err("the private key does not match the first certificate: a chain must begin \
                     with the certificate of the key, followed by its issuers"
                    .into())
            }
            Err(error) => Err(format!("the certificate of this key is unusable: {error}")),
        }
    }

    /// Returns the blocks as a clean file, for a library that has a parser of its own.
    #[must_use]
    pub fn encode(&self) -> String {
        let unix = pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF);
        pem::encode_many_config(&self.0, unix)
    }

    fn private_key(&self) -> Option<PrivateKeyDer<'static>> {
        self.0.iter().find_map(|block| {
            let der = block.contents().to_vec();
            match block.tag() {
                PKCS8_KEY => Some(PrivateKeyDer::Pkcs8(der.into())),
                RSA_KEY => Some(PrivateKeyDer::Pkcs1(der.into())),
                EC_KEY => Some(PrivateKeyDer::Sec1(der.into())),
                _ => None,
            }
        })
    }

    fn contents(&self, label: &'static str) -> impl Iterator<Item = &[u8]> {
        self.0.iter().filter(move |block| block.tag() == label).map(pem::Pem::contents)
    }
}

/// Counts the lines that begin or end a block, even if an editor has changed their dashes. A
/// subject such as `Back-End Team` has a letter before its dash.
fn count_borders(text: &str, marker: &str) -> usize {
    let is_dash = |letter: char| matches!(letter, '-' | '\u{2010}'..='\u{2015}' | '\u{2212}');
    let before_dash = |(at, _): (usize, &str)| text[..at].strip_suffix(is_dash);
    let borders = text.match_indices(marker).filter_map(before_dash);
    borders.filter(|before| !before.ends_with(char::is_alphanumeric)).count()
}

fn describe_unsupported(key: &[u8]) -> String {
    let is_named = |oid: &[u8; 7]| key.array_windows().any(|part| part == oid);
    let curve = UNSUPPORTED_CURVES.iter().find(|(_, oid)| is_named(oid));
    let curve = curve.map(|(name, _)| format!(" on the curve {name}")).unwrap_or_default();
    format!(
        "unsupported private key{curve}: use RSA with 2048 to 4096 bits, ECDSA on P-256 or P-384, \
         or Ed25519"
    )
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use proptest::prelude::*;

    const ONE: &str = "-----BEGIN X509 CRL-----\nb25l\n-----END X509 CRL-----\n";
    const TWO: &str = "-----BEGIN X509 CRL-----\ndHdv\n-----END X509 CRL-----\n";

    fn lists(bytes: &[u8]) -> Result<Vec<String>, String> {
        let file = PemFile::parse(bytes)?;
        Ok(file.revocation_lists().map(|list| String::from_utf8_lossy(list).into()).collect())
    }

    #[test]
    fn every_block_is_read_however_the_file_was_saved() {
        let clean = format!("{ONE}{TWO}");
        let utf16 = format!("\u{feff}{clean}").encode_utf16().flat_map(u16::to_le_bytes).collect();

        for bytes in [
            format!("{}{TWO}", ONE.trim()).into_bytes(),
            format!("\u{feff}{ONE}\u{feff}{TWO}").into(),
            clean.replace('\n', "\r\n").into(),
            clean.replace('\n', "\r").into(),
            clean.replace('\n', " ").into(),
            clean.replace('\n', " \n\n  ").into(),
            format!("{}\n{clean}", ONE.replace('\n', "\n# ").replacen('-', "# -", 1)).into(),
            format!("subject=OU=Back-End Team, O=Re-Begin Inc\n{clean}").into(),
            [b"Z\xfcrich\n", clean.as_bytes()].concat(),
            utf16,
        ] {
            assert_eq!(lists(&bytes).unwrap(), ["one", "two"], "{}", bytes.escape_ascii());
        }
    }

    #[test]
    fn a_block_that_cannot_be_read_is_refused_without_its_content() {
        for (second, cause) in [
            (TWO[..30].to_owned(), "truncated"),
            (TWO[1..].to_owned(), "truncated"),
            (TWO.replace("-----", "——-"), "damaged"),
            (TWO.replace("-----", "—–"), "damaged"),
            (TWO.replace("BEGIN", "begin").replace("END", "end"), "damaged"),
            (TWO.chars().flat_map(|letter| [letter, '\0']).collect(), "another encoding"),
            ("0\x03\x02\x01\x01".to_owned(), "DER"),
            (TWO.replace('\n', "\\n"), "line breaks"),
            (TWO.replace("X509 CRL", "dHdv"), "block 2 has an unsupported type"),
            (TWO.replace("X509 CRL", "ENCRYPTED PRIVATE KEY"), "encrypted"),
            (TWO.replacen('\n', "\nProc-Type: 4,ENCRYPTED\n\n", 1), "encrypted"),
        ] {
            let error = lists(format!("{ONE}{second}").as_bytes()).unwrap_err();
            assert!(error.contains(cause) && !error.contains("dHdv"), "{second}: {error}");
        }
    }

    #[test]
    fn a_block_after_utf16_is_not_dropped() {
        let first = format!("\u{feff}{ONE}");
        let bytes: Vec<u8> =
            first.encode_utf16().flat_map(u16::to_le_bytes).chain(TWO.bytes()).collect();
        assert!(lists(&bytes).unwrap_err().contains("another encoding"));
    }

    #[test]
    fn a_chain_in_the_wrong_order_is_named() {
        let [own, other] = [(); 2].map(|()| rcgen::generate_simple_self_signed([]).unwrap());
        let key = PemFile::parse(own.signing_key.serialize_pem().as_bytes()).unwrap();
        let [own, other] = [own, other].map(|issued| issued.cert.der().clone());

        assert!(key.certified_key(vec![own.clone(), other.clone()]).is_ok());
        assert!(key.certified_key(vec![other, own]).unwrap_err().contains("must begin with"));
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn any_lost_byte_drops_no_block(at in 0..ONE.len() + TWO.len()) {
            let mut bytes = format!("{ONE}{TWO}").into_bytes();
            bytes.remove(at);
            if let Ok(found) = lists(&bytes) {
                prop_assert_eq!(found, ["one", "two"]);
            }
        }
    }
}
