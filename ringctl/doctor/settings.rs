//! A member's flags, without secrets.

use super::probe::{Access, Contact, Fact, Unknown, by};
use super::text::clean;
use ringd_client::Method;
use ringd_config::flags::{self, FlagType};
use ringd_config::redaction::redact;
use ringd_proto::ringdpb::{SettingsRequest, SettingsResponse};
use std::collections::BTreeMap;
use tokio::time::Instant;

const SETTINGS: Method = Method::read("/ringdpb.Diagnostics/Settings").local();

#[derive(Default, serde::Serialize)]
pub(crate) struct Settings {
    /// If not, these are from the command line, and variables or a config file may set others.
    pub is_complete: bool,
    /// Whether the member has no call for its settings, as opposed to having refused or failed it.
    #[serde(skip)]
    is_hidden: bool,
    pub flags: BTreeMap<String, String>,
}

impl Settings {
    pub(super) async fn fetch(access: &Access, contact: &Contact, deadline: Instant) -> Settings {
        let (reported, command_line) = tokio::join!(
            by(
                deadline,
                contact
                    .client
                    .unary::<_, SettingsResponse>(SETTINGS, &SettingsRequest {})
            ),
            Settings::of_command_line(access, contact, deadline),
        );
        let reported = match reported {
            Ok(reported) => reported,
            Err(cause) => {
                return Settings {
                    is_hidden: cause.is_hidden,
                    ..command_line.unwrap_or_default()
                };
            }
        };
        let flags = reported
            .settings
            .iter()
            .map(|flag| (clean(&flag.name), clean(&flag.value)));
        Settings {
            is_complete: true,
            is_hidden: false,
            flags: flags.collect(),
        }
    }

    /// Reads `/debug/vars`, where etcd shows its arguments with all their passwords.
    async fn of_command_line(access: &Access, contact: &Contact, deadline: Instant) -> Fact<Settings> {
        #[derive(serde::Deserialize)]
        struct Variables {
            cmdline: Vec<String>,
        }
        let response = by(deadline, contact.origin.get(&access.connector, "/debug/vars")).await?;
        let variables: Variables = serde_json::from_str(&response.body).map_err(|_| Unknown::new("invalid JSON"))?;
        let mut arguments = variables.cmdline.iter().skip(1).peekable();
        let mut settings = Settings::default();
        while let Some(argument) = arguments.find(|argument| argument.starts_with('-')) {
            let mut parts = argument.trim_start_matches('-').splitn(2, '=');
            let name = parts.next().unwrap_or_default().trim_start_matches("experimental-");
            // An unknown word may be another unknown flag's value, so not even its name is kept.
            let Some(flag) = flags::find(name) else { continue };
            let following = || {
                arguments
                    .next_if(|_| flag.kind != FlagType::Boolean)
                    .map(String::as_str)
            };
            let value = parts.next().or_else(following).unwrap_or("true");
            settings.flags.insert(name.to_string(), clean(redact(name, value)));
        }
        if settings.flags.contains_key("config-file") {
            settings.flags.retain(|name, _| name == "config-file");
        }
        Ok(settings)
    }

    /// A flag's value, or `None` if it is known to have its default.
    pub(super) fn find(&self, name: &str) -> Fact<Option<&str>> {
        match self.get(name) {
            None if !self.is_complete => Err(Unknown::new(format!(
                "--{name} is not on its command line; only ringd shows its other settings, to root"
            ))
            .hidden_if(self.is_hidden)),
            value => Ok(value),
        }
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.flags
            .get(name)
            .map(String::as_str)
            .filter(|value| !value.is_empty())
    }

    pub(super) fn urls(&self, name: &str) -> Vec<String> {
        let urls = ringd_config::input::list(self.get(name).unwrap_or_default()).into_iter();
        urls.filter(|url| url.contains("://")).collect()
    }

    /// In seconds.
    pub(super) fn election_timeout(&self) -> Fact<f64> {
        let milliseconds = self.find("election-timeout")?.unwrap_or("1000").parse::<f64>();
        Ok(milliseconds.map_err(|_| Unknown::new("its --election-timeout is no number"))? / 1000.0)
    }
}
