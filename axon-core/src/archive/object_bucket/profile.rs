//! The current profile in the files of the AWS tools, which `object_store` does not read.

use crate::input::decode_text;
use configparser::ini::{Ini, IniDefault};
use std::collections::HashMap;
use std::path::PathBuf;
use std::{env, fs, io};

const DEFAULT_NAME: &str = "default";

type Section = HashMap<String, Option<String>>;

pub(super) struct Profile {
    name: String,
    config: Ini,
    credentials: Ini,
}

impl Profile {
    /// Reads the profile that the environment selects.
    pub(super) fn load() -> Result<Self, String> {
        let name = variable("AWS_PROFILE").or_else(|| variable("AWS_DEFAULT_PROFILE"));
        let profile = Self {
            name: name.unwrap_or_else(|| DEFAULT_NAME.into()),
            config: read("AWS_CONFIG_FILE", "~/.aws/config")?,
            credentials: read("AWS_SHARED_CREDENTIALS_FILE", "~/.aws/credentials")?,
        };

        // Without its settings, requests would go to another region or endpoint.
        if profile.name != DEFAULT_NAME && profile.sections().next().is_none() {
            return Err(format!("the AWS files have no profile {:?}", profile.name));
        }
        Ok(profile)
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
        let services = self.get("services");
        let services = services.and_then(|name| section(&self.config, Some("services"), &name));
        let nested = services.and_then(|services| setting(services, "s3"));
        let nested = nested.or_else(|| self.raw("s3")).and_then(|text| parse(&text).ok());

        let own =
            nested.and_then(|file| setting(section(&file, None, DEFAULT_NAME)?, "endpoint_url"));
        own.or_else(|| self.get("endpoint_url"))
    }

    fn raw(&self, key: &str) -> Option<String> {
        self.sections().find_map(|section| setting(section, key))
    }

    /// Iterates over the sections of this profile, in the order of their precedence.
    fn sections(&self) -> impl Iterator<Item = &Section> {
        let Self { name, config, credentials } = self;
        let places = [(credentials, None), (config, Some("profile")), (config, None)];
        places.into_iter().filter_map(|(file, kind)| section(file, kind, name))
    }
}

/// Returns the section `[KIND NAME]`, whose name may be quoted, or `[NAME]`. Case matters.
fn section<'a>(file: &'a Ini, kind: Option<&str>, name: &str) -> Option<&'a Section> {
    let is_meant = |title: &str| match (kind, title.split_once(char::is_whitespace)) {
        (Some(kind), Some((first, rest))) => {
            first == kind && rest.trim().trim_matches(['"', '\'']) == name
        }
        (Some(_), None) => false,
        (None, _) => title == name,
    };
    file.get_map_ref().iter().find(|(title, _)| is_meant(title)).map(|(_, section)| section)
}

/// Returns the setting `key`, in any case.
fn setting(section: &Section, key: &str) -> Option<String> {
    section.iter().find(|(name, _)| name.eq_ignore_ascii_case(key))?.1.clone()
}

/// Returns a variable without the white space around it, unless it is empty.
pub(super) fn variable(name: &str) -> Option<String> {
    Some(env::var(name).ok()?.trim().to_owned()).filter(|value| !value.is_empty())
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
    syntax.case_sensitive = true;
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
