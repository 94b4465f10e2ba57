//! The four Kubernetes resources of the scenario, and the connections that carry them.

use super::APISERVERS;
use crate::objects::generator::{
    EVENTS_PREFIX, Generator, LEASES_PREFIX, NODES_PREFIX, PODS_PREFIX, node_number, pod_number,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource {
    Leases,
    Nodes,
    Pods,
    Events,
}

impl Resource {
    pub const ALL: [Resource; 4] = [Resource::Leases, Resource::Nodes, Resource::Pods, Resource::Events];

    /// The JSON field for the resource's writes.
    pub fn name(self) -> &'static str {
        ["heartbeats", "nodes", "pods", "events"][self as usize]
    }

    pub fn prefix(self) -> &'static [u8] {
        [LEASES_PREFIX, NODES_PREFIX, PODS_PREFIX, EVENTS_PREFIX][self as usize]
    }

    /// The index of an apiserver's connection for this resource, and of its watch cache.
    pub fn connection(self, apiserver: usize) -> usize {
        self as usize * APISERVERS + apiserver
    }

    /// The number of the object whose key ends with `suffix`. Events have none.
    pub fn object_number(self, suffix: &[u8; 8]) -> Option<u64> {
        match self {
            Resource::Leases | Resource::Nodes => node_number(suffix),
            Resource::Pods => pod_number(suffix),
            Resource::Events => None,
        }
    }
}

/// Reused buffers for the key and value of one object. An Event's `object` is its pod, and its `version` its ID.
#[derive(Default)]
pub struct ObjectBuffer {
    pub key: Vec<u8>,
    pub value: Vec<u8>,
}

impl ObjectBuffer {
    pub fn set_key(&mut self, generator: &Generator, resource: Resource, object: u64, version: u64) {
        self.key.clear();
        match resource {
            Resource::Leases => generator.lease_key(object, &mut self.key),
            Resource::Nodes => generator.node_key(object, &mut self.key),
            Resource::Pods => generator.key(object, &mut self.key),
            Resource::Events => generator.event_key(object, version, &mut self.key),
        }
    }

    pub fn set(&mut self, generator: &Generator, resource: Resource, object: u64, version: u64) {
        self.set_key(generator, resource, object, version);
        self.value.clear();
        match resource {
            Resource::Leases => generator.lease_value(object, version, &mut self.value),
            Resource::Nodes => generator.node_value(object, version, &mut self.value),
            Resource::Pods => generator.value(object, version, &mut self.value),
            Resource::Events => generator.event_value(object, version, &mut self.value),
        }
    }
}
