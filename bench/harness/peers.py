"""The peers: other stores for Kubernetes that speak etcd's API. They have flags of their own, and no JSON gateway."""

import re
from argparse import Namespace
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from . import gateway, options
from .options import Option, UsageError

# The name under which --only selects the comparison with them.
PART = "peers"
OPTIONS = (
    options.program("--kine", "kine, a peer"),
    options.program("--t4", "T4, a peer"),
    Option("--no-peers", False, "leaves out the comparison with kine and T4"),
)


@dataclass(frozen=True)
class Peer:
    # Its name in scripts/setup-tests, and its option.
    program: str
    # Whether it syncs a write before it responds.
    syncs: bool
    # With the fields `address` and `data`, a path that does not exist yet.
    flags: tuple[str, ...]
    # For the certificate, its key and the CA.
    tls_flags: tuple[str, str, str]
    counts_versions: bool = True

    def arguments(self, address: str, data: object, tls: Mapping[str, str]) -> list[str]:
        """`tls` has the files by the variables that name them. Without them, the peer serves plain text."""
        words = [flag.format(address=address, data=data) for flag in self.flags]
        files = zip(self.tls_flags, (gateway.CERT, gateway.KEY, gateway.CA), strict=True)
        return words + [f"{flag}={tls[variable]}" for flag, variable in files if variable in tls]


# By default, both programs would serve their metrics on every interface.
KINE = ("--listen-address={address}", "--metrics-bind-address=0")
T4 = ("run", "--listen={address}", "--metrics-addr=127.0.0.1:0", "--enable-grpc-gateway=false", "--log-level=warn")
KINE_TLS = ("--server-cert-file", "--server-key-file", "--trusted-ca-file")
T4_TLS = ("--client-tls-cert", "--client-tls-key", "--client-tls-ca")
# These are kine's defaults, apart from FULL. With NORMAL, SQLite would sync only at its checkpoints.
SQLITE = "_journal_mode=WAL&_busy_timeout=30000&_synchronous=FULL&_txlock=immediate&_stmt_cache_size=20&cache=shared"
PEERS = {
    "T4": Peer("t4", True, (*T4, "--data-dir={data}"), T4_TLS),
    "kine on SQLite": Peer(
        "kine", True, (*KINE, "--endpoint=sqlite://{data}.db?" + SQLITE), KINE_TLS, counts_versions=False
    ),
    "kine in memory": Peer("kine", False, (*KINE, "--endpoint=memory://"), KINE_TLS),
}
PROGRAMS = tuple(dict.fromkeys(peer.program for peer in PEERS.values()))


def is_part(name: str) -> bool:
    """Whether a value of --only is the whole comparison, or one of its loads."""
    return name.partition("-")[0] == PART


def are_wanted(arguments: Namespace) -> bool:
    """A smoke test has them only if they are named, because they take minutes to build."""
    is_named = any(map(is_part, arguments.only or ()))
    if is_named and arguments.no_peers:
        raise UsageError(f"--no-peers and --only {PART} exclude each other")
    return is_named or not (arguments.only or arguments.quick or arguments.no_peers)


def versions(paths: Mapping[str, Path]) -> dict[str, str]:
    """Of each peer, from the paths of the programs. After `go install`, only Go's build information has the version."""
    found = {program: re.search(rb"\nmod\t\S+\tv(\d\S*)\t", paths[program].read_bytes()) for program in PROGRAMS}
    return {name: match[1].decode() if (match := found[peer.program]) else "unknown" for name, peer in PEERS.items()}
