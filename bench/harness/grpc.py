"""The harness's gRPC client: one call over a connection of its own, with as little HTTP/2 as that takes.

The status of a failed call is not read, since that takes HPACK's tables: a call without a message in its answer has
failed.
"""

import os
import socket
import ssl
import struct
from collections.abc import Iterator

from .machine import Failure

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
DATA, HEADERS, RESET, SETTINGS, PING, GOAWAY, WINDOW_UPDATE = 0, 1, 3, 4, 6, 7, 8
END_STREAM, ACK, END_HEADERS, PADDED = 1, 1, 4, 8
INITIAL_WINDOW_SIZE, WINDOW_BYTES = 4, 1 << 24
MESSAGE_PREFIX_BYTES = 5
KEYS = b"/bench/key/"


# Set for servers that are reached by TLS; the load generator reads it as well.
TLS = "RINGD_BENCH_TLS"
# Set for mutual TLS: the files of the CA, and of the certificate and key that members and clients present.
CA, CERT, KEY = "RINGD_BENCH_CA", "RINGD_BENCH_CERT", "RINGD_BENCH_KEY"


class CallFailed(Failure):
    """A call that got no answer."""


def frame(kind, flags, stream, payload):
    return struct.pack(">I", len(payload))[1:] + struct.pack(">BBI", kind, flags, stream) + payload


def literal(name, value):
    """A header as HPACK's literal without indexing and without Huffman; both are shorter than 127 bytes."""
    name, value = name.encode(), value.encode()
    return bytes([0, len(name)]) + name + bytes([len(value)]) + value


def varint(number):
    out = bytearray()
    while number > 0x7F:
        out.append(number & 0x7F | 0x80)
        number >>= 7
    return bytes([*out, number])


def message(**fields):
    """A protobuf message: `f1=b"key", f9=True`; nothing for fields that are 0 or empty."""
    out = b""
    for name, value in fields.items():
        number = int(name[1:])
        if isinstance(value, bytes):
            out += varint(number << 3 | 2) + varint(len(value)) + value if value else b""
        elif value:
            out += varint(number << 3) + varint(int(value))
    return out


def fields(data):
    """A protobuf message's last value of each field: ints for varints, bytes for what has a length."""
    return dict(every_field(data))


def every_field(data):
    """A protobuf message's fields as they come, repeated ones too: (number, value)."""
    at = 0

    def number():
        nonlocal at
        value, shift = 0, 0
        while True:
            byte = data[at]
            at += 1
            value |= (byte & 0x7F) << shift
            shift += 7
            if byte < 0x80:
                return value

    while at < len(data):
        tag = number()
        kind = tag & 7
        if kind == 0:
            yield tag >> 3, number()
        elif kind == 2:
            length = number()
            yield tag >> 3, data[at : at + length]
            at += length
        elif kind in (1, 5):
            at += 8 if kind == 1 else 4
        else:
            raise CallFailed(f"the answer holds a field of wire type {kind}")


def opening():
    """What a connection begins with; the answers on it may have 16 MiB together before more is allowed."""
    settings = frame(SETTINGS, 0, 0, struct.pack(">HI", INITIAL_WINDOW_SIZE, WINDOW_BYTES))
    return PREFACE + settings + frame(WINDOW_UPDATE, 0, 0, struct.pack(">I", WINDOW_BYTES))


def asking(stream, address, method, request):
    """The frames of a whole call."""
    headers = [(":method", "POST"), (":scheme", "http"), (":path", f"/{method}"), (":authority", address)]
    headers += [("content-type", "application/grpc"), ("te", "trailers")]
    body = b"\0" + struct.pack(">I", len(request)) + request
    head = frame(HEADERS, END_HEADERS, stream, b"".join(literal(*header) for header in headers))
    return head + frame(DATA, END_STREAM, stream, body)


def connect(address, timeout):
    host, port = address.rsplit(":", 1)
    plain = socket.create_connection((host.strip("[]"), int(port)), timeout=timeout)
    if TLS not in os.environ:
        return plain
    context = ssl.create_default_context()
    # The servers make their certificates themselves.
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    if CERT in os.environ:
        context.load_cert_chain(os.environ[CERT], os.environ[KEY])
    context.set_alpn_protocols(["h2"])
    return context.wrap_socket(plain)


def call(address, method, request, timeout=60):
    """The answer's message to `method`, as `etcdserverpb.KV/Range`: its fields' last values."""
    return fields(ask(address, method, request, timeout))


def ask(address, method, request, timeout=60):
    """The answer's bytes."""
    responses = list(messages(address, method, request, timeout))
    if not responses:
        raise CallFailed(f"{method} at {address}: no message in the answer")
    return responses[0]


def messages(address: str, method: str, request: bytes, timeout: float) -> Iterator[bytes]:
    """Yields the response messages of a unary or server-streaming call."""
    try:
        with connect(address, timeout) as connection, connection.makefile("rb", 1 << 20) as reader:
            connection.sendall(opening() + asking(1, address, method, request))
            buffer = bytearray()
            for payload in receive(connection, reader):
                buffer += payload
                while len(buffer) >= (end := MESSAGE_PREFIX_BYTES + int.from_bytes(buffer[1:5], "big")):
                    yield bytes(buffer[MESSAGE_PREFIX_BYTES:end])
                    del buffer[:end]
    except OSError as error:
        raise CallFailed(f"{method} at {address}: {error}") from error


def read_frame(stream):
    """The next frame's kind, flags, stream and payload; None at the end."""
    head = stream.read(9)
    if len(head) < 9:
        return None
    payload = stream.read(int.from_bytes(head[:3], "big"))
    return head[3], head[4], int.from_bytes(head[5:], "big"), payload


def acknowledgement(kind, flags, payload):
    """What a frame has to be answered by; None for those that are not."""
    if kind == SETTINGS and not flags & ACK:
        return frame(SETTINGS, ACK, 0, b"")
    if kind == PING and not flags & ACK:
        return frame(PING, ACK, 0, payload)
    return None


def receive(connection, stream):
    """Yields the data of stream 1, to its end."""
    unacknowledged = 0
    while found := read_frame(stream):
        kind, flags, _, payload = found
        if due := acknowledgement(kind, flags, payload):
            connection.sendall(due)
        elif kind == DATA:
            yield payload[1 : len(payload) - payload[0]] if flags & PADDED else payload
            unacknowledged += len(payload)
            if unacknowledged > WINDOW_BYTES // 2:
                increment, unacknowledged = struct.pack(">I", unacknowledged), 0
                connection.sendall(frame(WINDOW_UPDATE, 0, 0, increment) + frame(WINDOW_UPDATE, 0, 1, increment))
        elif kind in (RESET, GOAWAY):
            raise CallFailed(f"the server gave the call up ({payload.hex()})")
        if kind in (DATA, HEADERS) and flags & END_STREAM:
            return
    raise CallFailed("the connection was closed before the answer")


def status(address):
    """What Maintenance/Status says."""
    answer = call(address, "etcdserverpb.Maintenance/Status", b"", timeout=5)
    numbers = {"db_bytes": 3, "leader": 4, "used_bytes": 9, "is_learner": 10}
    found = {name: answer.get(number, 0) for name, number in numbers.items()}
    return {"version": answer[2].decode(), "id": fields(answer[1]).get(2), **found}


def leads(address):
    """Whether the member at this address is the leader."""
    found = status(address)
    return found["leader"] == found["id"]


def count(address, prefix=KEYS):
    """How many keys there are with a prefix, and the revision, linearizable."""
    end = prefix[:-1] + bytes([prefix[-1] + 1])
    answer = call(address, "etcdserverpb.KV/Range", message(f1=prefix, f2=end, f9=True))
    return {"keys": answer.get(4, 0), "revision": fields(answer[1]).get(3, 0)}


def keys(address, prefix):
    """The keys with a prefix, linearizable."""
    end = prefix[:-1] + bytes([prefix[-1] + 1])
    request = message(f1=prefix, f2=end, f8=True)
    answer = ask(address, "etcdserverpb.KV/Range", request)
    return {fields(value)[1] for number, value in every_field(answer) if number == 2}


def revision(address):
    """The store's revision, linearizable."""
    answer = call(address, "etcdserverpb.KV/Range", message(f1=KEYS, f3=1))
    return fields(answer[1]).get(3, 0)


def compact(address: str, revision: int, timeout: float) -> None:
    """Compacts the history up to a revision, and waits until its records are removed."""
    call(address, "etcdserverpb.KV/Compact", message(f1=revision, f2=True), timeout)


def hash_kv(address, revision):
    """The hash over the whole history up to a revision."""
    answer = call(address, "etcdserverpb.Maintenance/HashKV", message(f1=revision), timeout=300)
    return {"hash": answer.get(2, 0), "compact_revision": answer.get(3, 0)}
