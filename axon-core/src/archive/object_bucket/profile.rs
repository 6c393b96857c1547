//! The current profile in the files of the AWS tools, which `object_store` does not read.

use crate::input::decode_text;
use configparser::ini::{Ini, IniDefault};
use std::path::PathBuf;
use std::{env, fs, io};

const DEFAULT_NAME: &str = "default";

pub(super) struct Profile {
    name: String,
    config: Ini,
    credentials: Ini,
}

impl Profile {
    /// Reads the profile that the environment selects.
    pub(super) fn load() -> Result<Self, String> {
        Ok(Self {
            name: variable("AWS_PROFILE").unwrap_or_else(|| DEFAULT_NAME.into()),
            config: read("AWS_CONFIG_FILE", "~/.aws/config")?,
            credentials: read("AWS_SHARED_CREDENTIALS_FILE", "~/.aws/credentials")?,
        })
    }

    /// Returns a setting. The credentials file overrides the config file.
    pub(super) fn get(&self, key: &str) -> Option<String> {
        let text = self.raw(key)?;
        let comment = [" #", " ;", "\t#", "\t;"].iter().filter_map(|mark| text.find(mark)).min();
        Some(text[..comment.unwrap_or(text.len())].trim().to_owned())
            .filter(|text| !text.is_empty())
    }

    /// Returns the endpoint for S3, or else that for all services.
    pub(super) fn endpoint(&self) -> Option<String> {
        let services = self.get("services").map(|name| format!("services {name}"));
        let nested = services.and_then(|section| self.config.get(&section, "s3"));
        let nested = nested.or_else(|| self.raw("s3")).and_then(|text| parse(&text).ok());

        let own = nested.and_then(|settings| settings.get(DEFAULT_NAME, "endpoint_url"));
        own.or_else(|| self.get("endpoint_url"))
    }

    fn raw(&self, key: &str) -> Option<String> {
        let Self { name, config, credentials } = self;
        let in_config = || config.get(&format!("profile {name}"), key).or(config.get(name, key));
        credentials.get(name, key).or_else(in_config)
    }
}

/// Returns a variable, unless it is empty.
pub(super) fn variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.is_empty())
}

/// Expands `~` at the start of a path, as the AWS tools do.
pub(super) fn expand(path: &str) -> PathBuf {
    match (path.strip_prefix("~/"), env::home_dir()) {
        (Some(rest), Some(home)) => home.join(rest),
        _ => path.into(),
    }
}

/// Reads the file in the variable `name`. A missing file is empty, and so is a `default` one that
/// cannot be read: the home directory of a service may be closed.
fn read(name: &str, default: &str) -> Result<Ini, String> {
    let chosen = variable(name);
    let path = expand(chosen.as_deref().unwrap_or(default));
    let invalid = |reason: String| format!("{}: {reason}", path.display());

    let bytes = match fs::read(&path) {
        Err(error) if chosen.is_some() && error.kind() != io::ErrorKind::NotFound => {
            return Err(invalid(error.to_string()));
        }
        bytes => bytes.unwrap_or_default(),
    };
    let text = decode_text(&bytes).map_err(|reason| invalid(format!("the file {reason}")))?;
    parse(&text).map_err(invalid)
}

fn parse(text: &str) -> Result<Ini, String> {
    let mut syntax = IniDefault::default();
    syntax.multiline = true;
    // A secret may contain the marks of a comment.
    syntax.enable_inline_comments = false;

    let mut file = Ini::new_from_defaults(syntax);
    file.read(text.into())?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn profile(name: &str, config: &str, credentials: &str) -> Profile {
        let [config, credentials] = [config, credentials].map(|text| parse(text).unwrap());
        Profile { name: name.into(), config, credentials }
    }

    #[test]
    fn the_region_is_that_of_the_profile_itself() {
        for config in [
            "[default] # the main account\nregion = eu-west-1\nsts =\n  region = us-east-2\n",
            "[default]\r\n  output = json\r\n  Region=eu-west-1 # Ireland\r\n",
            "[profile other]\nregion = us-east-2\n\n[profile default]\nregion: eu-west-1",
        ] {
            assert_eq!(profile("default", config, "").get("region").unwrap(), "eu-west-1");
        }
    }

    #[test]
    fn the_credentials_file_has_the_last_word() {
        let both = profile("ops", "[profile ops]\nsecret = old", "[ops]\nsecret = a#b;c=");
        assert_eq!(both.get("secret").unwrap(), "a#b;c=");
    }

    #[test]
    fn the_endpoint_may_be_set_for_s3_alone() {
        for config in [
            "[default]\nendpoint_url = http://s3\nsts =\n  endpoint_url = http://sts",
            "[default]\nendpoint_url = http://all\ns3 =\n  endpoint_url = http://s3",
            "[default]\nservices = own\n[services own]\ns3 =\n  endpoint_url = http://s3",
        ] {
            assert_eq!(profile("default", config, "").endpoint().unwrap(), "http://s3");
        }
    }
}
