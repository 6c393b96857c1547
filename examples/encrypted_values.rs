//! Encrypts values with a codec, so that the data directories, backups and archives only ever
//! contain ciphertext. The names of the keys are not encrypted.
//!
//! Run it with `cargo run --example encrypted_values [directory]`.

use axon_core::{Cluster, Codec, Json, UnknownFields};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::rand::{SecureRandom, SystemRandom};
use std::error::Error;
use std::path::PathBuf;

/// Stores a value as a random nonce, followed by its JSON encrypted with AES-256-GCM.
///
/// With random nonces, one key is good for 2^32 writes (NIST SP 800-38D, section 8.3).
struct Encrypted {
    key: LessSafeKey,
}

impl Encrypted {
    fn new(key: &[u8; 32]) -> Self {
        let key = UnboundKey::new(&AES_256_GCM, key).expect("the key has 256 bits");
        Self { key: LessSafeKey::new(key) }
    }

    fn seal(&self, mut bytes: Vec<u8>) -> Result<Vec<u8>, Box<dyn Error + Send + Sync>> {
        let mut nonce = [0; NONCE_LEN];
        SystemRandom::new().fill(&mut nonce).map_err(|_| "no random numbers are available")?;

        self.key
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut bytes)
            .map_err(|_| "the value is too large to encrypt")?;
        Ok([&nonce[..], &bytes].concat())
    }

    fn open(&self, bytes: &[u8]) -> Result<Vec<u8>, Box<dyn Error + Send + Sync>> {
        let (nonce, ciphertext) = bytes.split_first_chunk().ok_or("the value is truncated")?;

        let mut bytes = ciphertext.to_vec();
        let plaintext = self
            .key
            .open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::empty(), &mut bytes)
            .map_err(|_| "the key is wrong, or the value was modified")?;
        Ok(plaintext.to_vec())
    }
}

impl<T> Codec<T> for Encrypted
where
    Json: Codec<T>,
{
    type Error = Box<dyn Error + Send + Sync>;

    fn encode(&self, value: &T) -> Result<Vec<u8>, Self::Error> {
        self.seal(Json.encode(value).map_err(Into::into)?)
    }

    // Without this, an edit would drop the fields that a newer build has added.
    fn encode_update(
        &self,
        value: &T,
        stored: &[u8],
        unknown: UnknownFields,
    ) -> Result<Vec<u8>, Self::Error> {
        self.seal(Json.encode_update(value, &self.open(stored)?, unknown).map_err(Into::into)?)
    }

    fn decode(&self, bytes: &[u8]) -> Result<T, Self::Error> {
        Json.decode(&self.open(bytes)?).map_err(Into::into)
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let scratch = tempfile::tempdir()?;
    let path = std::env::args().nth(1).map_or_else(|| scratch.path().to_owned(), PathBuf::from);
    let cluster = Cluster::open(path).await?;
    let store = cluster.store();

    // A real service gets the key from its secret manager, and uses the same one in all processes.
    let mut key = [0; 32];
    SystemRandom::new().fill(&mut key).map_err(|_| "no random numbers are available")?;

    let cards = store.typed::<String>("cards/").codec(Encrypted::new(&key));
    cards.put("ann", &"4111 1111 1111 1111".into()).await?;
    assert_eq!(cards.get("ann").await?.as_deref(), Some("4111 1111 1111 1111"));

    let stored = store.get("cards/ann").await?.ok_or("the value must be there")?;
    println!("stored as {:?}", stored.value);

    let wrong = store.typed::<String>("cards/").codec(Encrypted::new(&[0; 32]));
    println!("{}", wrong.get("ann").await.expect_err("this key does not fit"));

    Ok(cluster.shutdown().await?)
}
