//! Checks the listings of S3 before `object_store` reads them.
//!
//! It would fail a whole listing because of one name that it cannot address, such as `PATH//notes`.
//! And it would take any page of a proxy for an empty listing, and so for a lost archive.

use async_trait::async_trait;
use object_store::client::{
    HttpClient, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use object_store::path::Path;
use serde::{Deserialize, Serialize};
use std::error::Error;

/// An HTTP client whose listings have only valid names.
#[derive(Debug)]
pub(super) struct CheckedListings(pub(super) HttpClient);

#[async_trait]
impl HttpService for CheckedListings {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let is_listing = request.uri().query().is_some_and(|query| query.contains("list-type=2"));
        let response = self.0.execute(request).await?;
        if !is_listing || !response.status().is_success() {
            return Ok(response);
        }

        let (parts, body) = response.into_parts();
        let page = without_strays(&body.bytes().await?).map_err(|error| {
            let reason = format!("the answer is not a listing of S3: {error}");
            HttpError::new(HttpErrorKind::Decode, std::io::Error::other(reason))
        })?;
        Ok(HttpResponse::from_parts(parts, page.into()))
    }
}

fn without_strays(xml: &[u8]) -> Result<String, Box<dyn Error>> {
    let mut page: ListBucketResult = quick_xml::de::from_reader(xml)?;
    if page.is_truncated && page.next_continuation_token.is_none() {
        return Err("it is truncated, and has no continuation token".into());
    }

    page.contents.retain(|object| Path::parse(&object.key).is_ok());
    page.common_prefixes.retain(|folder| Path::parse(&folder.prefix).is_ok());
    Ok(quick_xml::se::to_string(&page)?)
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ListBucketResult {
    is_truncated: bool,
    #[serde(default)]
    contents: Vec<Object>,
    #[serde(default)]
    common_prefixes: Vec<CommonPrefix>,
    #[serde(skip_serializing_if = "Option::is_none")]
    next_continuation_token: Option<String>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Object {
    key: String,
    size: u64,
    last_modified: String,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct CommonPrefix {
    prefix: String,
}
