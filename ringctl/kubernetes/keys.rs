//! The keys under which the apiserver stores its objects.
//!
//! Below its `--etcd-prefix`, a key is `RESOURCE/NAME` or `RESOURCE/NAMESPACE/NAME`. The resource is one level, except
//! that custom resources are `GROUP/PLURAL`, with a dot in the group, and that Services and Endpoints are
//! `services/specs` and `services/endpoints`. No name contains a slash. An aggregated apiserver that shares the store
//! has by convention the prefix `/registry/GROUP`, which makes its resources `GROUP/GROUP/PLURAL`.

pub const DEFAULT_ETCD_PREFIX: &str = "/registry";
pub const DEFINITIONS: &str = "apiextensions.k8s.io/customresourcedefinitions";
pub(super) const SERVICES: &str = "services/specs";

/// The apiserver's `--etcd-prefix`, with one slash at each end.
#[derive(Clone)]
pub struct Registry(String);

pub struct ObjectKey<'a> {
    pub resource: &'a str,
    pub(crate) namespace: Option<&'a str>,
    /// Has a slash only if the key follows none of the known layouts.
    pub name: &'a str,
}

impl Registry {
    pub fn new(etcd_prefix: &str) -> Registry {
        Registry(match etcd_prefix.trim_matches('/') {
            "" => "/".to_string(),
            path => format!("/{path}/"),
        })
    }

    pub fn prefix(&self) -> &str {
        &self.0
    }

    pub fn namespace_key(&self, name: &str) -> String {
        format!("{}namespaces/{name}", self.0)
    }

    /// The key of the CustomResourceDefinition of a resource; `None` for a built-in or aggregated resource.
    pub(super) fn definition_key(&self, resource: &str) -> Option<String> {
        let (group, plural) = resource
            .split_once('/')
            .filter(|(group, plural)| group.contains('.') && !plural.contains('/'))?;
        Some(format!("{}{DEFINITIONS}/{plural}.{group}", self.0))
    }

    /// The key of the APIService that exists while an `apiVersion` is served.
    pub(super) fn api_service_key(&self, api_version: &str) -> String {
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        format!("{}apiregistration.k8s.io/apiservices/{version}.{group}", self.0)
    }

    pub fn parse<'a>(&self, key: &'a [u8]) -> Option<ObjectKey<'a>> {
        let path = str::from_utf8(key).ok()?.strip_prefix(&self.0)?;
        let (first, mut rest) = path.split_once('/')?;
        if first.contains('.') || first == "services" {
            let second;
            (second, rest) = rest.split_once('/')?;
            // No plural has a dot.
            if second.contains('.') {
                rest = rest.split_once('/')?.1;
            }
        }
        Some(ObjectKey {
            resource: &path[..path.len() - rest.len() - 1],
            namespace: rest.split_once('/').map(|(namespace, _)| namespace),
            name: rest.split_once('/').map_or(rest, |(_, name)| name),
        })
    }
}

/// Whether `name` is a DNS label, as the name of a namespace must be.
pub fn is_namespace_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    (1..=63).contains(&name.len()) && name.bytes().all(is_allowed) && !name.starts_with('-') && !name.ends_with('-')
}
