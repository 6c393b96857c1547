//! Reads what people type and save. The library and all programs share one reader for each format.
//!
//! No error quotes its input, which may be a secret.

#[cfg(any(feature = "archive", feature = "client"))]
pub(crate) mod pem_file;
#[cfg(any(feature = "client", feature = "tcp"))]
pub(crate) mod secret;
#[cfg(feature = "archive")]
pub(crate) mod time;

/// Decodes the content of a text file: UTF-8, or the encoding that its byte-order mark names.
///
/// # Errors
/// The reason, to follow the name of the file.
#[cfg(any(feature = "archive", feature = "client"))]
pub fn decode_text(bytes: &[u8]) -> Result<std::borrow::Cow<'_, str>, &'static str> {
    let (text, _encoding, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    if is_malformed { Err("is not valid text: save it as UTF-8") } else { Ok(text) }
}
