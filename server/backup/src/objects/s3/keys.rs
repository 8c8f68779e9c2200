//! The credentials for S3, from the environment or from a file.

use std::fs::File;
use std::io::Read as _;

use super::settings_error::SettingsError;

/// Far more than any file of credentials has.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Credentials that fit into a header. The client panics on any others.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Keys {
    pub(super) id: String,
    pub(super) secret: String,
    pub(super) token: Option<String>,
}

impl Keys {
    /// Returns `None` if a key is missing. Without keys, the client would ask the metadata address
    /// of a cloud instance.
    fn find(setting: &dyn Fn(&str) -> Option<String>) -> Result<Option<Self>, SettingsError> {
        let keys = setting("AWS_ACCESS_KEY_ID").zip(setting("AWS_SECRET_ACCESS_KEY"));
        let Some((id, secret)) = keys else { return Ok(None) };
        let token = setting("AWS_SESSION_TOKEN");
        let is_printable = |value: &String| value.bytes().all(|byte| byte.is_ascii_graphic());
        if !is_printable(&id) || !token.iter().all(is_printable) {
            return Err(SettingsError::UnprintableKeys);
        }
        Ok(Some(Self { id, secret, token }))
    }

    /// Removes the credentials from a text. Some servers repeat them in their errors.
    pub(super) fn redact(&self, text: String) -> String {
        let secrets = [&self.id, &self.secret].into_iter().chain(&self.token);
        secrets.fold(text, |text, secret| text.replace(secret, "[secret]"))
    }
}

/// Where the credentials come from.
#[derive(Clone)]
pub(super) enum KeySource {
    Environment(Keys),
    /// Another program may renew the keys in this file.
    File {
        path: String,
        profile: String,
    },
}

impl KeySource {
    /// Selects the source, in the same order as the tools of AWS. Reads no file.
    pub(super) fn find(
        variable: &dyn Fn(&str) -> Option<String>,
    ) -> Result<Option<Self>, SettingsError> {
        let profile = variable("AWS_PROFILE").unwrap_or_else(|| "default".into());
        let file = variable("AWS_SHARED_CREDENTIALS_FILE").map(|path| Self::File { path, profile });
        Ok(Keys::find(variable)?.map(Self::Environment).or(file))
    }

    /// Returns the current credentials. A credentials file is read again at each call, so that
    /// renewed keys take effect. This blocks on I/O.
    pub(super) fn read(&self) -> Result<Keys, SettingsError> {
        let (path, profile) = match self {
            Self::Environment(keys) => return Ok(keys.clone()),
            Self::File { path, profile } => (path, profile),
        };
        let mut text = String::new();
        File::open(path)
            .and_then(|file| file.take(FILE_BYTES_MAX).read_to_string(&mut text))
            .map_err(|cause| SettingsError::KeyFile { path: path.clone(), cause })?;
        Keys::find(&|name| setting(&text, profile, name))?.ok_or_else(|| SettingsError::NoProfile {
            path: path.clone(),
            profile: profile.clone(),
        })
    }
}

/// Returns the value of `name = value` in the section `[profile]`.
fn setting(text: &str, profile: &str, name: &str) -> Option<String> {
    let heading = format!("[{profile}]");
    let section = text.lines().map(str::trim).skip_while(|line| *line != heading).skip(1);
    let lines = section.take_while(|line| !line.starts_with('['));
    let mut pairs = lines.filter_map(|line| line.split_once('='));
    let (_, value) = pairs.find(|(key, _)| key.trim().eq_ignore_ascii_case(name))?;
    Some(value.trim().to_owned()).filter(|value| !value.is_empty())
}
