//! The syntax of `diff`'s two operands.

use ringctl_online::failure::{Failure, Result};
use ringctl_source::local_path;
use ringd_backup::Timestamp;
use ringd_backup::restore::RestorePoint;
use ringd_config::input;

const ENDPOINT_SCHEMES: [&str; 4] = ["http://", "https://", "unix://", "unixs://"];

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Place {
    /// The cluster of the global flags.
    DefaultCluster,
    Cluster(Vec<String>),
    /// One member, which answers from its own data.
    Member(String),
    /// What `--from` takes.
    Stored(String),
}

#[derive(Debug)]
pub(crate) struct Operand {
    pub place: Place,
    pub point: RestorePoint,
}

impl Place {
    /// A name without a scheme is never dialed, so that a mistyped path sends no password anywhere.
    fn parse(text: &str) -> Result<Place, String> {
        let is_url = |scheme: &&str| text.to_ascii_lowercase().starts_with(*scheme);
        if let Some(endpoint) = text.strip_prefix("member:") {
            let [endpoint] = input::list(endpoint)
                .try_into()
                .map_err(|_| "member: takes one endpoint")?;
            return Ok(Place::Member(endpoint));
        }
        Ok(match text {
            "" => return Err("the source is empty".to_string()),
            "cluster" => Place::DefaultCluster,
            _ if ENDPOINT_SCHEMES.iter().any(is_url) => Place::Cluster(input::list(text)),
            _ => Place::Stored(text.to_string()),
        })
    }

    pub(crate) fn is_live(&self) -> bool {
        !matches!(self, Place::Stored(_))
    }

    pub(super) fn name(&self) -> String {
        match self {
            Place::DefaultCluster => "cluster".to_string(),
            Place::Cluster(endpoints) => endpoints.join(","),
            Place::Member(endpoint) => format!("member:{endpoint}"),
            Place::Stored(name) => name.clone(),
        }
    }
}

impl Operand {
    /// Errors do not quote the text, because a URL may have a password.
    pub(crate) fn parse(text: &str) -> Result<Operand> {
        let exists = |text: &str| local_path(text).is_some_and(|path| path.exists());
        Operand::parse_with(text, exists).map_err(Failure::bad_arguments)
    }

    fn parse_with(text: &str, exists: impl Fn(&str) -> bool) -> Result<Operand, String> {
        let text = text.trim_end_matches(['\r', '\n']);
        let split = text.rsplit_once('@');
        let (place, point) = match split.filter(|(_, suffix)| !suffix.contains('/') && !exists(text)) {
            Some((place, suffix)) => (Place::parse(place)?, parse_point(suffix)?),
            None => (Place::parse(text)?, RestorePoint::Latest),
        };
        if place.is_live() && place.name().contains('@') && !place.name().contains("unix") {
            return Err("an endpoint takes no credentials; pass them with --a-user or --b-user".to_string());
        }
        Ok(Operand { place, point })
    }
}

fn parse_point(text: &str) -> Result<RestorePoint, String> {
    match text.parse() {
        Ok(revision @ 1..) => Ok(RestorePoint::Revision(revision)),
        Ok(revision) => Err(format!("invalid revision {revision}: revisions start at 1")),
        Err(_) => Timestamp::parse(text, Timestamp::now())
            .map(RestorePoint::Time)
            .map_err(|cause| format!("no file has this name, and what follows its @ is no revision or time: {cause}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An operand, and its meaning or a part of its error.
    const CASES: &str = r#"cluster | DefaultCluster Latest
        cluster@12 | DefaultCluster Revision(12)
        ./cluster | Stored("./cluster") Latest
        HTTPS://a:1,b:2@7 | Cluster(["HTTPS://a:1", "b:2"]) Revision(7)
        unix:///run/etcd@1/socket | Cluster(["unix:///run/etcd@1/socket"]) Latest
        member:a:1 | Member("a:1") Latest
        member:https://[::1]:1@3 | Member("https://[::1]:1") Revision(3)
        a:2379 | Stored("a:2379") Latest
        -@5 | Stored("-") Revision(5)
        exists@5 | Stored("exists@5") Latest
        exists@5@6 | Stored("exists@5") Revision(6)
        /var/lib/etcd@1/ | Stored("/var/lib/etcd@1/") Latest
        s3://b/p@1970-01-01T00:00:01Z | Stored("s3://b/p") Time(Timestamp(1000000))
        s3://b/p@12h ago | Stored("s3://b/p") Time(
        cluster@0 | revisions start at 1
        cluster@ | no revision or time
        cluster@last | no revision or time
        @5 | is empty
        member: | one endpoint
        member:a:1,b:2 | one endpoint
        http://root:secret@a:1 | no revision or time
        http://root:secret@a:1/ | takes no credentials"#;

    #[test]
    fn operand_names_a_place_and_a_point_or_is_refused() {
        for case in CASES.lines() {
            let (text, expected) = case.trim().split_once(" | ").unwrap();
            let found = match Operand::parse_with(&format!("{text}\r"), |path| path == "exists@5") {
                Ok(Operand { place, point }) => format!("{place:?} {point:?}"),
                Err(error) => error,
            };
            assert!(found.contains(expected) && !found.contains("secret"), "{text}: {found}");
        }
    }
}
