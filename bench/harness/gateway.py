"""The harness's own calls, through a server's JSON gateway, each on a new connection.

With authentication on, the gateway refuses a client certificate that names a user, so `endurance` uses ringctl instead.
"""

import base64
import contextlib
import http.client
import json
import os
import socket
import ssl
from collections.abc import Iterator

from .figures import Json
from .machine import Failure

# The prefix of the load generator's small values.
KEYS = b"/bench/key/"
# Set for mutual TLS, and read by the load generator too. The last three name the files of the CA, and of the
# certificate and key that members and clients present.
TLS, CA, CERT, KEY = "RINGD_BENCH_TLS", "RINGD_BENCH_CA", "RINGD_BENCH_CERT", "RINGD_BENCH_KEY"
READ_BYTES = 1 << 20


class CallFailed(Failure):
    """A call that got an error, or no response."""


def connect(address: str, timeout: float) -> http.client.HTTPConnection:
    if TLS not in os.environ:
        return http.client.HTTPConnection(address, timeout=timeout)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(os.environ[CA])
    context.load_cert_chain(os.environ[CERT], os.environ[KEY])
    return http.client.HTTPSConnection(address, timeout=timeout, context=context)


@contextlib.contextmanager
def post(address: str, path: str, request: Json, timeout: float) -> Iterator[http.client.HTTPResponse]:
    body = json.dumps(request, default=lambda data: base64.b64encode(data).decode())
    try:
        with contextlib.closing(connect(address, timeout)) as connection:
            connection.request("POST", f"/v3/{path}", body.encode())
            response = connection.getresponse()
            if response.status != 200:
                raise CallFailed(f"{path} at {address}: {response.read().decode(errors='replace').strip()}")
            yield response
    except (OSError, http.client.HTTPException) as error:
        raise CallFailed(f"{path} at {address}: {error}") from error


def call(address: str, path: str, timeout: float = 60, **request: object) -> Json:
    """The response has its 64-bit numbers as strings, and omits the fields that are zero."""
    with post(address, path, request, timeout) as response:
        return dict(json.load(response))


def status(address: str) -> Json:
    found = call(address, "maintenance/status", timeout=5)
    return {"version": found["version"], "id": int(found["header"]["member_id"]), "leader": int(found.get("leader", 0))}


def leads(address: str) -> bool:
    found = status(address)
    return bool(found["leader"] == found["id"])


def count(address: str, prefix: bytes = KEYS) -> dict[str, int]:
    """The number of keys with a prefix, and the revision, by a linearizable read."""
    end = prefix[:-1] + bytes([prefix[-1] + 1])
    found = call(address, "kv/range", key=prefix, range_end=end, count_only=True)
    return {"keys": int(found.get("count", 0)), "revision": int(found["header"]["revision"])}


def listens(address: str) -> bool:
    """For a server without a gateway. Raises `OSError` until it accepts connections."""
    host, _, port = address.rpartition(":")
    with socket.create_connection((host.strip("[]"), int(port)), 5):
        return True


def revision(address: str) -> int:
    """By a linearizable read."""
    return int(call(address, "kv/range", key=KEYS)["header"]["revision"])


def compact(address: str, revision: int, timeout: float) -> None:
    """Compacts the history up to a revision, and waits until its records are removed."""
    call(address, "kv/compaction", timeout, revision=revision, physical=True)


def hash_kv(address: str, revision: int) -> int:
    return int(call(address, "maintenance/hashkv", 300, revision=revision).get("hash", 0))


def discard_snapshot(address: str, timeout: float) -> int:
    """Reads a snapshot, and returns its approximate size. Decoding it would make the harness the bottleneck."""
    received = 0
    last = b""
    with post(address, "maintenance/snapshot", {}, timeout) as response:
        while part := response.read(READ_BYTES):
            received += len(part)
            last = last[-1000:] + part[-1000:]
    # The status is sent before the stream, so a later error is the stream's last message.
    if b'{"error"' in last:
        raise CallFailed(f"the snapshot of {address} failed: {last.splitlines()[-1].decode(errors='replace')}")
    return received * 3 // 4
