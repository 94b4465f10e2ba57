//! Pod-like values: a pure function of the seed, the object's number and its version.
//!
//! Replicas of a Deployment share most bytes, which are encoded once and copied. Each version is the next stage of a
//! pod's life, after which the pod is recreated under the same name. So an update changes a few places, usually changes
//! the length, and with it the length prefixes near the start. The tests compare sizes and compression ratios with
//! those recorded from a Kubernetes 1.34 control plane.

mod deployment;
mod event;
mod lease;
mod node;
#[cfg(test)]
mod tests;

use crate::client::encode::ProtobufEncode;
use crate::noise::SeededRng;
use deployment::{Container, Deployment, managed, name_suffix, suffix_number};
use lease::LeaseTemplates;
use node::NodeTemplates;
pub use node::node_number;
use std::ops::RangeInclusive;

pub const PODS_PREFIX: &[u8] = b"/registry/pods/";
pub const LEASES_PREFIX: &[u8] = b"/registry/leases/";
pub const NODES_PREFIX: &[u8] = b"/registry/minions/";
pub const EVENTS_PREFIX: &[u8] = b"/registry/events/";
/// Pod names are distinct for this many pods: the number of name suffixes.
pub const PODS_MAX: u64 = 27u64.pow(5);
/// Maps a pod's number to its name suffix. It is coprime to 27, so it has an inverse modulo [`PODS_MAX`].
const NAME_FACTOR: u64 = 8_868_113;
const NAME_FACTOR_INVERSE: u64 = 7925777;
/// The range of mean pod sizes that the generator supports.
pub const MEAN_BYTES: RangeInclusive<usize> = 5000..=1_000_000;
/// Values that are too small for a pod are random, and have exactly the size that was asked for.
pub const VALUE_BYTES: RangeInclusive<usize> = 8..=*MEAN_BYTES.end();
const REPLICAS: u64 = 30;
/// Pods are numbered as concurrent rollouts create them: a burst from each Deployment in turn.
const CONCURRENT_ROLLOUTS: u64 = 4;
const BURST: u64 = 5;
const ENCRYPTED_PREFIX: &[u8] = b"k8s:enc:aesgcm:v1:key1:";
const EPOCH_SECONDS: u64 = 1_790_000_000;
const CONDITIONS: [&str; 4] = ["PodReadyToStartContainers", "Initialized", "ContainersReady", "Ready"];
/// Text that a pod gains during its lifecycle and that is the same in all pods, like real controllers' status.
const NETWORK_STATUS: &str = concat!(
    r#"[{"plugin":"overlay-v4","interface":"eth0","mtu":8951,"default":true,"gateway":["169.254.1.1"],"#,
    r#""dns":{"search":["svc.cluster.local"],"options":["ndots:5"]},"bandwidth":{"egress":"10G"}},"#,
    r#"{"plugin":"sriov","device":{"type":"pci","version":"1.1.0","pci-address":"0000:3b:02.7"},"vlan":412}]"#,
);
const POLICY_REPORT: &str = concat!(
    r#"{"profile":"restricted/v1.34","verdict":"admit","passed":["drop-capabilities","no-host-path","signed-images","#,
    r#""read-only-root"],"warnings":["no PodDisruptionBudget selects this workload"],"engine":"warden 3.12.4"}"#,
);
const SCHEDULER_MESSAGE: &str = "bound after 2 attempts: 41 of 300 nodes were feasible";
const EVICTION_MESSAGE: &str = "Evicted by the autoscaler: utilization stayed below 50% for 10m0s, so the node is \
    being drained. Replacement capacity exists in zone B; SIGTERM was delivered with a grace period of 30 seconds.";

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum PodLifecycleStage {
    Created,
    Scheduled,
    Starting,
    Running,
    Ready,
    Annotated,
    Restarted,
    Terminated,
}

const STAGES: [PodLifecycleStage; 8] = [
    PodLifecycleStage::Created,
    PodLifecycleStage::Scheduled,
    PodLifecycleStage::Starting,
    PodLifecycleStage::Running,
    PodLifecycleStage::Ready,
    PodLifecycleStage::Annotated,
    PodLifecycleStage::Restarted,
    PodLifecycleStage::Terminated,
];

pub struct KubeObjectGenerator {
    seed: u64,
    incompressible: bool,
    /// The size of all values, if it is below [`MEAN_BYTES`].
    small_bytes: Option<usize>,
    deployments: Vec<Deployment>,
    /// The managedFields JSON of a pod's status.
    kubelet_fields: String,
    nodes: NodeTemplates,
    leases: LeaseTemplates,
}

/// One version of one pod.
struct Pod<'a> {
    deployment: &'a Deployment,
    name_suffix: [u8; 5],
    /// Identifies this incarnation of the pod, which is recreated under the same name.
    incarnation: u64,
    stage: PodLifecycleStage,
}

impl KubeObjectGenerator {
    /// Creates a generator for the objects `0..objects`. An object's content does not depend on how many there are.
    pub fn new(seed: u64, objects: u64, mean_bytes: usize, incompressible: bool) -> KubeObjectGenerator {
        let conditions = CONDITIONS.map(|name| {
            let leaves = managed(&["lastProbeTime", "lastTransitionTime", "status", "type"]);
            format!(r#""k:{{\"type\":\"{name}\"}}":{leaves}"#)
        });
        let rest = managed(&["containerStatuses", "hostIP", "phase", "podIP", "podIPs", "startTime"]);
        let deployment = |number| {
            let mut noise = SeededRng::of(&[seed, 1, number]);
            let bytes = mean_bytes * (82 + noise.below(37) as usize) / 100;
            Deployment::new(noise, bytes)
        };
        let count = objects.div_ceil(REPLICAS * CONCURRENT_ROLLOUTS) * CONCURRENT_ROLLOUTS;
        KubeObjectGenerator {
            seed,
            incompressible,
            small_bytes: (mean_bytes < *MEAN_BYTES.start()).then_some(mean_bytes),
            deployments: (0..count).map(deployment).collect(),
            kubelet_fields: format!(r#"{{"f:conditions":{{{}}},"f:status":{rest}}}"#, conditions.join(",")),
            nodes: NodeTemplates::new(seed),
            leases: LeaseTemplates::new(),
        }
    }

    fn pod(&self, object: u64, version: u64) -> Pod<'_> {
        let wave = object / (REPLICAS * CONCURRENT_ROLLOUTS);
        let deployment = wave * CONCURRENT_ROLLOUTS + object / BURST % CONCURRENT_ROLLOUTS;
        // Pods start at different lifecycle stages, so that the mean size is the same from the first version on.
        let step = version + SeededRng::of(&[self.seed, 2, object]).below(STAGES.len() as u64);
        Pod {
            deployment: &self.deployments[deployment as usize],
            name_suffix: name_suffix(object * NAME_FACTOR),
            incarnation: SeededRng::of(&[self.seed, 3, object, step / STAGES.len() as u64]).next(),
            stage: STAGES[step as usize % STAGES.len()],
        }
    }

    /// Appends a pod's key.
    pub fn key(&self, object: u64, out: &mut Vec<u8>) {
        let pod = self.pod(object, 0);
        out.extend_from_slice(PODS_PREFIX);
        out.extend_from_slice(pod.deployment.namespace.as_bytes());
        out.push(b'/');
        pod.name(out);
    }

    /// Appends a pod's value.
    pub fn value(&self, object: u64, version: u64, out: &mut Vec<u8>) {
        let start = out.len();
        if let Some(bytes) = self.small_bytes {
            out.resize(start + bytes, 0);
            SeededRng::of(&[self.seed, 4, object, version]).fill(&mut out[start..]);
            return;
        }
        let pod = self.pod(object, version);
        let Deployment { metadata, spec, .. } = pod.deployment;
        out.extend_from_slice(b"k8s\0");
        out.pair(1, "v1", "Pod");
        out.large(2, metadata.len() + spec.len() + 2000, |out| {
            out.large(1, metadata.len(), |out| pod.metadata(&self.kubelet_fields, out));
            out.large(2, spec.len(), |out| pod.spec(out));
            out.large(3, 1000, |out| pod.status(out));
        });
        self.encrypt(&[4, object, version], &mut out[start..]);
    }

    /// In incompressible mode, replaces a value by bytes that look like its ciphertext.
    fn encrypt(&self, &[kind, object, version]: &[u64; 3], value: &mut [u8]) {
        if self.incompressible {
            let (prefix, rest) = value.split_at_mut(ENCRYPTED_PREFIX.len());
            prefix.copy_from_slice(ENCRYPTED_PREFIX);
            SeededRng::of(&[self.seed, kind, object, version]).fill(rest);
        }
    }
}

impl Pod<'_> {
    /// The random generator for the fields that this incarnation of the pod gets at the lifecycle stage `stage`.
    fn noise(&self, stage: PodLifecycleStage, index: u64) -> SeededRng {
        SeededRng::of(&[self.incarnation ^ (stage as u64) << 8 ^ index])
    }

    /// Appends the time at which this incarnation of the pod reached the lifecycle stage `stage`.
    fn time(&self, field: u64, stage: PodLifecycleStage, out: &mut Vec<u8>) {
        let seconds = EPOCH_SECONDS + self.incarnation % 3600 + 200 * stage as u64;
        out.message(field, |out| out.number(1, seconds));
    }

    fn name(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self.deployment.pod_prefix.as_bytes());
        out.extend_from_slice(&self.name_suffix);
    }

    fn metadata(&self, kubelet_fields: &str, out: &mut Vec<u8>) {
        out.message(1, |out| self.name(out));
        out.bytes(2, &self.deployment.pod_prefix);
        out.bytes(3, &self.deployment.namespace);
        out.bytes(5, self.noise(PodLifecycleStage::Created, 0).uuid());
        self.time(8, PodLifecycleStage::Created, out);
        if self.stage == PodLifecycleStage::Terminated {
            self.time(9, PodLifecycleStage::Terminated, out);
        }
        if self.stage >= PodLifecycleStage::Starting {
            out.pair(12, "policy.example.org/report", POLICY_REPORT);
        }
        if self.stage >= PodLifecycleStage::Running {
            out.pair(12, "network.example.net/status", NETWORK_STATUS);
        }
        if self.stage >= PodLifecycleStage::Annotated {
            out.pair(
                12,
                "example.org/trace",
                self.noise(PodLifecycleStage::Annotated, 0).hex::<32>(),
            );
        }
        out.extend_from_slice(&self.deployment.metadata);
        if self.stage >= PodLifecycleStage::Starting {
            out.large(17, kubelet_fields.len(), |out| {
                out.pair(1, "kubelet", "Update");
                self.time(4, self.stage, out);
                out.bytes(7, kubelet_fields);
            });
        }
    }

    fn spec(&self, out: &mut Vec<u8>) {
        out.pair(1, "api-access", name_suffix::<5>(self.incarnation));
        out.extend_from_slice(&self.deployment.spec);
        if self.stage >= PodLifecycleStage::Scheduled {
            out.message(10, |out| {
                out.extend_from_slice(b"worker-");
                decimal(self.noise(PodLifecycleStage::Scheduled, 0).below(300), out);
            });
        }
    }

    fn status(&self, out: &mut Vec<u8>) {
        let phase = match self.stage {
            PodLifecycleStage::Created | PodLifecycleStage::Scheduled | PodLifecycleStage::Starting => "Pending",
            PodLifecycleStage::Terminated => "Succeeded",
            _ => "Running",
        };
        out.bytes(1, phase);
        if self.stage >= PodLifecycleStage::Scheduled {
            self.condition("PodScheduled", PodLifecycleStage::Scheduled, out);
        }
        if self.stage >= PodLifecycleStage::Starting {
            let since = [
                PodLifecycleStage::Running,
                PodLifecycleStage::Starting,
                PodLifecycleStage::Ready,
                PodLifecycleStage::Ready,
            ];
            for (name, since) in CONDITIONS.into_iter().zip(since) {
                self.condition(name, since, out);
            }
            self.address(5, PodLifecycleStage::Scheduled, out);
            if self.stage >= PodLifecycleStage::Running {
                self.address(6, PodLifecycleStage::Running, out);
            }
            out.large(10, 300, |out| self.init_status(out));
            for (index, container) in (1..).zip(&self.deployment.containers) {
                out.large(8, 400, |out| self.container_status(index, container, out));
            }
        }
        match self.stage {
            PodLifecycleStage::Scheduled => out.bytes(3, SCHEDULER_MESSAGE),
            PodLifecycleStage::Terminated => out.bytes(3, EVICTION_MESSAGE),
            _ => {}
        }
        out.bytes(9, "Burstable");
    }

    /// Appends a condition that holds from `since` until the pod terminates.
    fn condition(&self, name: &str, since: PodLifecycleStage, out: &mut Vec<u8>) {
        out.message(2, |out| {
            out.bytes(1, name);
            let (status, changed, reason) = match self.stage {
                stage if stage < since => ("False", PodLifecycleStage::Starting, "ContainersNotReady"),
                PodLifecycleStage::Terminated if since >= PodLifecycleStage::Running => {
                    ("False", PodLifecycleStage::Terminated, "PodCompleted")
                }
                _ => ("True", since, ""),
            };
            out.bytes(2, status);
            self.time(4, changed, out);
            out.bytes(5, reason);
        });
    }

    fn address(&self, field: u64, assigned: PodLifecycleStage, out: &mut Vec<u8>) {
        let mut noise = self.noise(assigned, 0);
        out.message(field, |out| {
            out.extend_from_slice(b"10.96");
            for _ in 0..2 {
                out.push(b'.');
                decimal(noise.below(256), out);
            }
        });
    }

    fn init_status(&self, out: &mut Vec<u8>) {
        out.bytes(1, "prepare-volumes");
        out.bytes(6, "quay.example.net/platform/toolbox:stable");
        if self.stage >= PodLifecycleStage::Running {
            out.pair(2, "Completed", "");
            out.bytes(7, SeededRng::of(&[0]).hex::<64>());
        }
    }

    fn container_status(&self, index: u64, container: &Container, out: &mut Vec<u8>) {
        let id = |field, started, out: &mut Vec<u8>| {
            out.message(field, |out| {
                out.extend_from_slice(b"containerd://");
                out.extend_from_slice(&self.noise(started, index).hex::<64>());
            });
        };
        let restarted = self.stage >= PodLifecycleStage::Restarted && index == 1;
        let started = if restarted {
            PodLifecycleStage::Restarted
        } else {
            PodLifecycleStage::Running
        };
        out.bytes(1, &container.name);
        match self.stage {
            PodLifecycleStage::Starting => out.pair(2, "ContainerCreating", ""),
            PodLifecycleStage::Terminated => out.message(2, |out| {
                out.bytes(3, "Completed");
                out.bytes(
                    4,
                    "received signal 15; flushed queues, closed 12 idle connections, exiting with status 0",
                );
                self.time(6, PodLifecycleStage::Terminated, out);
                id(7, started, out);
            }),
            _ => self.time(2, started, out),
        }
        if restarted {
            out.message(3, |out| {
                out.bytes(3, "Error");
                id(7, PodLifecycleStage::Running, out);
            });
        }
        out.number(
            4,
            u64::from((PodLifecycleStage::Ready..PodLifecycleStage::Terminated).contains(&self.stage)),
        );
        out.number(5, u64::from(restarted));
        out.bytes(6, &container.image);
        if self.stage >= PodLifecycleStage::Running {
            out.bytes(7, &container.image_id);
            id(8, started, out);
        }
        out.extend_from_slice(&container.allocation);
    }
}

/// The number of the pod whose key ends with `suffix`.
pub fn pod_number(suffix: &[u8; 8]) -> Option<u64> {
    Some(suffix_number(&suffix[3..])? * NAME_FACTOR_INVERSE % PODS_MAX)
}

fn decimal(mut number: u64, out: &mut Vec<u8>) {
    let (mut digits, length) = ([0; 20], number.max(1).ilog10() as usize + 1);
    for digit in digits[..length].iter_mut().rev() {
        (*digit, number) = (b'0' + (number % 10) as u8, number / 10);
    }
    out.extend_from_slice(&digits[..length]);
}
