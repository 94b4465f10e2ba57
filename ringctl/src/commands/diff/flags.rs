//! The flags that each of `diff`'s sources has for itself.

use ringctl_online::connect::{Connector, Credentials};
use ringctl_online::failure::{Failure, Result};

/// For the cluster at `--endpoints`, a flag that is `None` leaves the global one in force.
#[derive(Default)]
pub(crate) struct SideFlags {
    /// What the names of the flags begin with.
    pub letter: &'static str,
    user: Option<String>,
    password: Option<String>,
    token: Option<String>,
    cacert: Option<String>,
    cert: Option<String>,
    key: Option<String>,
    pub timeline: Option<String>,
}

/// clap cannot flatten one structure twice, under different names.
macro_rules! side_flags {
    ($name:ident, $letter:literal, $side:literal) => {
        #[derive(clap::Args)]
        pub(crate) struct $name {
            #[arg(id = concat!($letter, "-user"), long = concat!($letter, "-user"))]
            #[arg(help = concat!("Like --user, for ", $side, " alone; '' is no login"))]
            user: Option<String>,
            #[arg(id = concat!($letter, "-password"), long = concat!($letter, "-password"))]
            #[arg(help = concat!("Like --password, for ", $side, " alone"))]
            password: Option<String>,
            #[arg(id = concat!($letter, "-auth-jwt-token"), long = concat!($letter, "-auth-jwt-token"))]
            #[arg(help = concat!("Like --auth-jwt-token, for ", $side, " alone"))]
            token: Option<String>,
            #[arg(id = concat!($letter, "-cacert"), long = concat!($letter, "-cacert"))]
            #[arg(help = concat!("Like --cacert, for ", $side, " alone"))]
            cacert: Option<String>,
            #[arg(id = concat!($letter, "-cert"), long = concat!($letter, "-cert"))]
            #[arg(help = concat!("Like --cert, for ", $side, " alone"))]
            cert: Option<String>,
            #[arg(id = concat!($letter, "-key"), long = concat!($letter, "-key"))]
            #[arg(help = concat!("Like --key, for ", $side, " alone"))]
            key: Option<String>,
            #[arg(id = concat!($letter, "-timeline"), long = concat!($letter, "-timeline"))]
            #[arg(help = concat!("Number or ID of the timeline, if ", $side, " is a continuous backup"))]
            timeline: Option<String>,
        }

        impl $name {
            pub(crate) fn flags(&self) -> SideFlags {
                SideFlags {
                    letter: $letter,
                    user: self.user.clone(),
                    password: self.password.clone(),
                    token: self.token.clone(),
                    cacert: self.cacert.clone(),
                    cert: self.cert.clone(),
                    key: self.key.clone(),
                    timeline: self.timeline.clone(),
                }
            }
        }
    };
}

side_flags!(FlagsOfA, "a", "A");
side_flags!(FlagsOfB, "b", "B");

impl SideFlags {
    /// Refuses the flags that would have no effect on this kind of source.
    pub(super) fn check(&self, is_live: bool, is_backup: bool) -> Result {
        let connection = [
            ("user", &self.user),
            ("password", &self.password),
            ("auth-jwt-token", &self.token),
            ("cacert", &self.cacert),
            ("cert", &self.cert),
            ("key", &self.key),
        ];
        let letter = self.letter;
        let problem = match connection.iter().find(|(_, value)| value.is_some()) {
            Some((flag, _)) if !is_live => format!("--{letter}-{flag} needs a cluster or a member"),
            _ if self.timeline.is_some() && !is_backup => format!("--{letter}-timeline needs a continuous backup"),
            _ if self.password.is_some() && self.user.is_none() => format!("--{letter}-password needs --{letter}-user"),
            _ if self.token.is_some() && self.user.is_some() => {
                format!("--{letter}-auth-jwt-token and --{letter}-user exclude each other")
            }
            _ => return Ok(()),
        };
        Err(Failure::bad_arguments(problem))
    }

    /// Whether the source has a login or a client certificate of its own.
    pub(super) fn has_credentials(&self) -> bool {
        self.user.is_some() || self.token.is_some() || self.cert.is_some()
    }

    /// Replaces what the global flags have set.
    pub(super) fn apply(&self, connector: &mut Connector) -> Result {
        if let Some(cacert) = &self.cacert {
            connector.tls.cacert = cacert.clone();
        }
        // A key belongs to its certificate, so neither is combined with a global one.
        if self.cert.is_some() || self.key.is_some() {
            connector.tls.cert = self.cert.clone().unwrap_or_default();
            connector.tls.key = self.key.clone().unwrap_or_default();
        }
        if let Some(user) = &self.user {
            let prompt = format!("Password for {}: ", self.letter.to_uppercase());
            let password = self.password.as_deref().unwrap_or_default();
            connector.credentials = Credentials::from_flags(user, password, &prompt)?;
        }
        if let Some(token) = &self.token {
            connector.credentials = Credentials::token(token);
        }
        connector.bind_credentials_to_tls();
        Ok(())
    }
}
