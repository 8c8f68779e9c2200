//! Objects in a bucket of Amazon S3 or a compatible server.

mod keys;
mod outage;
mod settings_error;

use std::error::Error as StdError;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use object_store::aws::{AmazonS3, AmazonS3Builder, Checksum};
use object_store::client::HttpError;
use object_store::multipart::MultipartStore as _;
use object_store::path::Path;
use object_store::{ClientOptions, Error, MultipartId, ObjectStore, ObjectStoreExt, RetryConfig};
use parking_lot::Mutex;
use url::Url;

use self::keys::{KeySource, Keys};
use self::outage::{Availability, OUTAGE_MAX, Outcome};
use self::settings_error::SettingsError;
use crate::objects::error::Failure;
use crate::objects::name;
use crate::objects::object::Object;

/// How long a request may take until its response begins, and then between two pieces of it.
const STALL_TIMEOUT: Duration = Duration::from_secs(120);

/// Larger objects are sent in parts of this size, so that each request ends in time. S3 requires at
/// least 5 MiB.
const PART_BYTES: usize = 8 << 20;

/// The client silently repeats a request this often, and for at most this long.
const QUICK_RETRIES: (usize, Duration) = (6, Duration::from_secs(10));

/// The pause after those retries, during an outage.
const OUTAGE_PAUSE: Duration = Duration::from_secs(2);

/// A prefix in a bucket.
pub(crate) struct Bucket {
    connector: Arc<Connector>,
    /// `BUCKET/PREFIX`, for the log.
    location: String,
    /// Empty, or ends with a slash.
    prefix: String,
    availability: Mutex<Availability>,
}

/// Builds the client when a request needs it, and again when the keys have changed. A missing file
/// of keys or of CA certificates thus fails requests, and not the start of a node.
struct Connector {
    builder: AmazonS3Builder,
    keys: KeySource,
    built: Mutex<Option<(Keys, AmazonS3)>>,
}

impl Connector {
    /// Returns the current keys, and their client. This blocks.
    fn client(&self) -> Result<(Keys, AmazonS3), SettingsError> {
        let keys = self.keys.read()?;
        if let Some(built) = self.built.lock().clone().filter(|(used, _)| *used == keys) {
            return Ok(built);
        }
        let mut builder =
            self.builder.clone().with_access_key_id(&keys.id).with_secret_access_key(&keys.secret);
        if let Some(token) = &keys.token {
            builder = builder.with_token(token);
        }
        let client = builder.build().map_err(|error| SettingsError::Client {
            summary: summarize(&innermost(&error), &keys),
        })?;
        *self.built.lock() = Some((keys.clone(), client.clone()));
        Ok((keys, client))
    }
}

impl Bucket {
    /// Opens `bucket/prefix` with the settings that `variable` returns. Sends no request.
    pub(crate) fn open(
        path: &str,
        variable: &dyn Fn(&str) -> Option<String>,
    ) -> Result<Self, SettingsError> {
        // The message does not repeat the URL, which may contain a password.
        if !name::is_valid(path) {
            return Err(SettingsError::Location);
        }
        let (bucket, prefix) = match path.split_once('/') {
            Some((bucket, prefix)) => (bucket, format!("{prefix}/")),
            None => (path, String::new()),
        };
        let variable = |name: &str| variable(name).filter(|value| !value.is_empty());
        let keys = KeySource::find(&variable)?
            .ok_or_else(|| SettingsError::NoKeys { path: path.into() })?;
        let region = variable("AWS_REGION").or_else(|| variable("AWS_DEFAULT_REGION"));
        // The client panics on a value that does not fit into a host name.
        let is_label = |text: &str| text.chars().all(|it| it.is_ascii_alphanumeric() || it == '-');
        if let Some(region) = region.as_ref().filter(|region| !is_label(region)) {
            return Err(SettingsError::Region { region: region.clone() });
        }
        let allow_http = variable("AWS_ALLOW_HTTP").is_some_and(|value| value == "true");
        let mut options = ClientOptions::new()
            .with_allow_http(allow_http)
            .with_timeout_disabled()
            .with_read_timeout(STALL_TIMEOUT);
        let (max_retries, retry_timeout) = QUICK_RETRIES;
        let mut builder = AmazonS3Builder::new()
            .with_bucket_name(bucket)
            .with_retry(RetryConfig { max_retries, retry_timeout, ..RetryConfig::default() })
            // Not every compatible server has the bulk request.
            .with_disable_bulk_delete(true);
        // A bucket with Object Lock refuses writes without a checksum.
        let checksums = variable("AWS_REQUEST_CHECKSUM_CALCULATION");
        if !checksums.is_some_and(|value| value.eq_ignore_ascii_case("when_required")) {
            builder = builder.with_checksum_algorithm(Checksum::SHA256);
        }
        if let Some(region) = region {
            builder = builder.with_region(region);
        }
        if let Some(url) = variable("AWS_ENDPOINT_URL_S3").or_else(|| variable("AWS_ENDPOINT_URL"))
        {
            let url = endpoint(&url, allow_http)?;
            options = options.with_no_system_certificates(url.scheme() == "http");
            builder = builder.with_endpoint(url);
        }
        let builder = builder.with_client_options(options);
        Ok(Self {
            connector: Arc::new(Connector { builder, keys, built: Mutex::default() }),
            location: path.to_owned(),
            prefix,
            availability: Mutex::new(Availability::Unknown),
        })
    }

    pub(crate) async fn put(&self, name: &str, bytes: Bytes) -> Result<(), Failure> {
        let (path, bytes) = (&self.path(name), &bytes);
        if bytes.len() <= PART_BYTES {
            let put = |s3: AmazonS3| async move { s3.put(path, bytes.clone().into()).await };
            return self.request(put).await.map(drop);
        }
        let upload = &self.request(|s3| async move { s3.create_multipart(path).await }).await?;
        let written = self.put_parts(path, upload, bytes).await;
        if written.is_err() {
            // The server would keep the parts, and charge for them.
            let _ = self.request(|s3| async move { s3.abort_multipart(path, upload).await }).await;
        }
        written
    }

    async fn put_parts(
        &self,
        path: &Path,
        upload: &MultipartId,
        bytes: &Bytes,
    ) -> Result<(), Failure> {
        let mut parts = Vec::new();
        for (index, part) in bytes.chunks(PART_BYTES).enumerate() {
            let put = |s3: AmazonS3| async move {
                s3.put_part(path, upload, index, bytes.slice_ref(part).into()).await
            };
            parts.push(self.request(put).await?);
        }
        let parts = &parts;
        let complete =
            |s3: AmazonS3| async move { s3.complete_multipart(path, upload, parts.clone()).await };
        self.request(complete).await.map(drop)
    }

    pub(crate) async fn get(&self, name: &str, bytes_max: u64) -> Result<Option<Bytes>, Failure> {
        let path = &self.path(name);
        let get = |s3: AmazonS3| async move {
            match s3.get(path).await {
                Ok(found) if found.meta.size > bytes_max => Ok(Err(Failure::TooLarge(bytes_max))),
                Ok(found) => Ok(Ok(Some(found.bytes().await?))),
                Err(Error::NotFound { .. }) => Ok(Ok(None)),
                Err(error) => Err(error),
            }
        };
        self.request(get).await?
    }

    pub(crate) async fn list(&self, folder: &str) -> Result<Vec<Object>, Failure> {
        let path = &self.path(folder);
        let listed = self.request(|s3| async move { s3.list_with_delimiter(Some(path)).await });
        let objects = listed.await?.objects.into_iter().filter_map(|meta| {
            let name = meta.location.filename()?.to_owned();
            Some(Object { name, bytes: meta.size, modified: meta.last_modified.into() })
        });
        Ok(objects.collect())
    }

    pub(crate) async fn delete(&self, name: &str) -> Result<(), Failure> {
        let path = &self.path(name);
        let delete = |s3: AmazonS3| async move {
            match s3.delete(path).await {
                Err(Error::NotFound { .. }) => Ok(()),
                deleted => deleted,
            }
        };
        self.request(delete).await
    }

    fn path(&self, name: &str) -> Path {
        Path::from(format!("{}{name}", self.prefix))
    }

    /// Sends a request with the current keys, and repeats it during an outage.
    async fn request<T, F>(&self, send: impl Fn(AmazonS3) -> F) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let began = Instant::now();
        loop {
            let connector = Arc::clone(&self.connector);
            let client = tokio::task::spawn_blocking(move || connector.client()).await;
            let client = client.map_err(|error| Failure::Other(error.to_string()))?;
            let (keys, client) = client.map_err(|error| Failure::Other(error.to_string()))?;
            let sent = send(client).await;
            let outcome = sent.as_ref().err().map_or(Outcome::Final, outcome);
            let (was_down, repeats) = {
                let mut availability = self.availability.lock();
                let was_down = matches!(*availability, Availability::DownSince(_));
                (was_down, availability.record(outcome, began, Instant::now()))
            };
            match sent.map_err(|error| summarize(&innermost(&error), &keys)) {
                Err(problem) if repeats && !was_down => tracing::warn!(
                    "s3://{} is unavailable: {problem}; trying again for up to {} minutes",
                    self.location,
                    OUTAGE_MAX.as_secs() / 60
                ),
                Err(_) if repeats => {}
                sent => return sent.map_err(Failure::Other),
            }
            tokio::time::sleep(OUTAGE_PAUSE).await;
        }
    }
}

fn causes(error: &Error) -> impl Iterator<Item = &(dyn StdError + 'static)> {
    std::iter::successors(Some(error as &dyn StdError), |&error| error.source())
}

/// Only the innermost error names a refused connection or an invalid TLS certificate.
fn innermost(error: &Error) -> String {
    causes(error).last().unwrap_or(error).to_string()
}

fn outcome(error: &Error) -> Outcome {
    // The client reveals the status of a response only in its message.
    let text = innermost(error);
    let has_status = |status| text.contains(&format!("status code: {status}"));
    let has_code = |code| text.contains(&format!("<Code>{code}</Code>"));
    if causes(error).any(|cause| cause.is::<HttpError>()) {
        Outcome::Unreachable
    } else if [408, 429, 500, 502, 503, 504].into_iter().any(has_status)
        || ["InternalError", "RequestTimeout", "SlowDown"].into_iter().any(has_code)
    {
        Outcome::Unavailable
    } else {
        Outcome::Final
    }
}

/// Returns the endpoint in a form that the client can parse. It panics on any other.
fn endpoint(text: &str, allow_http: bool) -> Result<Url, SettingsError> {
    let is_plain =
        text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_:/[]".contains(&byte));
    match Url::parse(text).ok().filter(|_| is_plain) {
        Some(url) if url.scheme() == "https" || (url.scheme() == "http" && allow_http) => Ok(url),
        Some(url) if url.scheme() == "http" => Err(SettingsError::Unencrypted { url }),
        _ => Err(SettingsError::Endpoint),
    }
}

/// Reduces an error document to its code and message. The rest can repeat the signed request.
fn summarize(text: &str, keys: &Keys) -> String {
    let element = |tag: &str| {
        let (_, rest) = text.split_once(&format!("<{tag}>"))?;
        rest.split_once('<').map(|(content, _)| content)
    };
    let summary = match (element("Code"), element("Message")) {
        (Some(code), Some(message)) => format!("{code}: {message}"),
        (Some(code), None) => code.to_owned(),
        (None, _) => text.to_owned(),
    };
    keys.redact(summary).replace(char::is_control, " ")
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEYS: [(&str, &str); 2] =
        [("AWS_ACCESS_KEY_ID", "someone"), ("AWS_SECRET_ACCESS_KEY", "hunter2")];

    fn refusal(path: &str, endpoint: &str, keys: &[(&str, &str)]) -> String {
        let variables = [keys, &[("AWS_ENDPOINT_URL", endpoint)]].concat();
        let variable = |name: &str| {
            variables.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned())
        };
        Bucket::open(path, &variable).err().expect("the settings are refused").to_string()
    }

    #[test]
    fn missing_credentials_and_bad_endpoints_are_refused_at_once() {
        assert!(refusal("bucket", "https://127.0.0.1:1", &[]).contains("no credentials"));
        assert!(refusal("bucket", "https://127.0.0.1:1", &KEYS[..1]).contains("no credentials"));
        assert!(refusal("bucket", "http://127.0.0.1:1", &KEYS).contains("AWS_ALLOW_HTTP"));
        for endpoint in ["https://127.0.0.1:99999", "https://[::1", "127.0.0.1:1"] {
            assert!(refusal("bucket", endpoint, &KEYS).contains("invalid AWS_ENDPOINT_URL"));
        }
    }

    #[test]
    fn errors_contain_no_secret() {
        let keys = Keys { id: "someone".into(), secret: "hunter2".into(), token: None };
        let document = "403: <Error><Code>Denied</Code><Message>not hunter2</Message><Token>x";
        assert_eq!(summarize(document, &keys), "Denied: not [secret]");
        assert!(!refusal("me:hunter2@bucket", "https://127.0.0.1:1", &KEYS).contains("hunter2"));
        assert!(!refusal("bucket", "https://me:hunter2@127.0.0.1:1", &KEYS).contains("hunter2"));
    }
}
