//! The keys under which the apiserver stores its objects.
//!
//! Below its `--etcd-prefix`, a key is `RESOURCE/NAME` or `RESOURCE/NAMESPACE/NAME`. The resource is one level, except
//! that custom resources are `GROUP/PLURAL`, with a dot in the group, and that Services and Endpoints are
//! `services/specs` and `services/endpoints`. No name contains a slash.

pub const DEFAULT_ETCD_PREFIX: &str = "/registry";
pub const SERVICES: &str = "services/specs";

/// The apiserver's `--etcd-prefix`, with one slash at each end.
#[derive(Clone)]
pub struct Registry(String);

pub struct ObjectKey<'a> {
    pub resource: &'a str,
    pub namespace: Option<&'a str>,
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

    /// The key of the CustomResourceDefinition of a resource; `None` for a built-in resource.
    pub fn definition_key(&self, resource: &str) -> Option<String> {
        let (group, plural) = resource.split_once('/').filter(|(group, _)| group.contains('.'))?;
        let definitions = "apiextensions.k8s.io/customresourcedefinitions";
        Some(format!("{}{definitions}/{plural}.{group}", self.0))
    }

    pub fn parse<'a>(&self, key: &'a [u8]) -> Option<ObjectKey<'a>> {
        let path = str::from_utf8(key).ok()?.strip_prefix(&self.0)?;
        let (first, mut rest) = path.split_once('/')?;
        if first.contains('.') || first == "services" {
            rest = rest.split_once('/')?.1;
        }
        Some(ObjectKey {
            resource: &path[..path.len() - rest.len() - 1],
            namespace: rest.split_once('/').map(|(namespace, _)| namespace),
        })
    }
}

/// Whether `name` is a DNS label, as the name of a namespace must be.
pub fn is_namespace_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    (1..=63).contains(&name.len()) && name.bytes().all(is_allowed) && !name.starts_with('-') && !name.ends_with('-')
}
