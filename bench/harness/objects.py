"""The workloads with Kubernetes-sized objects that several benchmarks share, and their figures."""

from .figures import Figure
from .object_runs import Import, Restarts, Updates

HEARTBEAT_P99 = Figure("heartbeat p99", "heartbeats.p99_us", "ms")
CPU = Figure("CPU per update", "server_cpu_us", "µs")
CANCELLED = Figure("watches cancelled", "watches_cancelled", "")
INCOMPRESSIBLE = ("--incompressible", 1)

CLUSTER = Updates("objects-cluster", "Pods at full load", (), keys=10_000, members=3, tls=True)
STORE = Restarts("objects-store", "Restarts with pods", (), keys=100_000)
IMPORT = Import("objects-import", "First start on etcd's data", (), keys=STORE.keys)
