//! Why the settings for S3 are unusable.

use std::io;

use url::Url;

/// Why the S3 client cannot be created. The messages never contain credentials, or input that might
/// include them.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SettingsError {
    #[error(
        "invalid S3 location; use s3://BUCKET/PREFIX with letters, digits, `.`, `_` and `-`, and \
         pass credentials in the environment"
    )]
    Location,
    #[error("invalid AWS_REGION {region:?}; expected a name like eu-west-1")]
    Region { region: String },
    #[error("invalid AWS_ENDPOINT_URL; expected https://HOST:PORT without credentials")]
    Endpoint,
    #[error("the S3 endpoint {url} is not encrypted; use https, or set AWS_ALLOW_HTTP=true")]
    Unencrypted { url: Url },
    #[error(
        "no credentials for s3://{path}; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or \
         AWS_SHARED_CREDENTIALS_FILE"
    )]
    NoKeys { path: String },
    /// The credentials go into HTTP headers, which allow only printable characters.
    #[error(
        "AWS_ACCESS_KEY_ID or AWS_SESSION_TOKEN contains an invalid character, such as a line break"
    )]
    UnprintableKeys,
    #[error("AWS_SHARED_CREDENTIALS_FILE {path:?}: {cause}")]
    KeyFile { path: String, cause: io::Error },
    #[error(
        "{path:?} has no aws_access_key_id and aws_secret_access_key for the profile {profile:?}"
    )]
    NoProfile { path: String, profile: String },
    /// The S3 library cannot build its client, usually because it finds no CA certificates.
    /// `summary` is its message, with the credentials removed.
    #[error(
        "the S3 client cannot start: {summary}; install the system's CA certificates, or set \
         SSL_CERT_FILE"
    )]
    Client { summary: String },
}
