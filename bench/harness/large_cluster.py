"""The sizes of a large Kubernetes cluster, and whether a run of `ringd-bench control-plane` has sustained one."""

import argparse

from .cluster import NAMES
from .figures import Json

P99_LIMIT_US = 100_000
NODES_MIN, NODES_MAX = 3, 3_000_000
GIB = 2**30
# Above any store here, so that the disk is the only limit.
QUOTA_FLAG = f"--quota-backend-bytes={128 * GIB}"
DISK_MARGIN_BYTES = 2 * GIB
# An upper estimate of a pod's share of ringd's page file, with that of the Nodes and Leases.
STORE_BYTES_PER_POD = 4_000
# The uncompacted history of two compaction intervals in the page file.
HISTORY_BYTES_PER_NODE = 32_000
# The WAL and the reserve for a full disk.
MEMBER_BYTES = GIB


def node_count(text: str) -> int:
    if not NODES_MIN <= int(text) <= NODES_MAX:
        raise argparse.ArgumentTypeError(f"{text} nodes are not between {NODES_MIN} and {NODES_MAX}")
    return int(text)


def is_sustained(run: Json) -> bool:
    """Whether a run ended normally, kept its watches, and had both p99 latencies below the limit."""
    latencies = (run["heartbeats"], run["event_delay"])
    is_fast = all(latency["calls"] > 0 and latency["p99_us"] < P99_LIMIT_US for latency in latencies)
    return is_fast and not run["aborted"] and not run["watches_cancelled"]


def disk_bytes(nodes: int, pods_per_node: int) -> int:
    """An upper estimate for three members of ringd."""
    member_bytes = nodes * (pods_per_node * STORE_BYTES_PER_POD + HISTORY_BYTES_PER_NODE) + MEMBER_BYTES
    return len(NAMES) * member_bytes + DISK_MARGIN_BYTES


def p99_us(trial: Json) -> float:
    return float(max(trial[kind].get("p99_us") or 0 for kind in ("heartbeats", "event_delay")))


def describe(trial: Json) -> str:
    verdict = "passed" if is_sustained(trial) else trial["aborted"] or "not sustained"
    server, client = (trial.get(field) or 0 for field in ("server_busy", "client_busy"))
    return (
        f"{verdict}; p99 {p99_us(trial) / 1e3:.0f} ms over {trial['seconds']:.0f} s, "
        f"compactions {trial['compactions']}, CPU {server:.0%}, load {client:.0%}, stolen {trial['stolen']:.0%}"
    )
