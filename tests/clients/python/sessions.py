"""Runs gRPC's C core or plain JSON for the client matrix: `sessions.py round_robin|pick_first|json DESCRIPTOR_SET`.

tests/blackbox/cluster/client_matrix/clients.rs describes its input and output. No library for etcd is involved, so a
session does what such libraries do: it logs in again if its token is refused, and reopens a stream that was
unavailable. It hides no other failure.
"""

import base64
import http.client
import json
import os
import sys
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import grpc
from google.protobuf import descriptor_pb2, descriptor_pool, json_format, message_factory

ROUTES = {
    "Auth.Authenticate": "auth/authenticate",
    "KV.Put": "kv/put",
    "Lease.LeaseGrant": "lease/grant",
    "Lease.LeaseKeepAlive": "lease/keepalive",
    "Watch.Watch": "watch",
}
UNAVAILABLE = 14
CERTIFICATES = os.environ.get("RINGD_SESSION_CERTIFICATES")


class Failure(Exception):
    """A call or a stream has failed."""


class Unavailable(Failure):
    """A failure after which a stream is reopened."""


def failure(code: int, message: str) -> Failure:
    # nginx ends a stream without a status when it loses the member.
    is_unavailable = code == UNAVAILABLE or (CERTIFICATES and "END_STREAM" in message)
    return (Unavailable if is_unavailable else Failure)(f"code {code}: {message}")


class Grpc:
    """One channel, whose balancer chooses among the members."""

    def __init__(self, endpoints: str, balancer: str) -> None:
        options = [("grpc.lb_policy_name", balancer), ("grpc.use_local_subchannel_pool", 1)]
        options.append(("grpc.enable_http_proxy", 0))
        if CERTIFICATES:
            authority, pair = (Path(CERTIFICATES, name).read_bytes() for name in ("ca.crt", "client.pem"))
            options.append(("grpc.default_authority", "ringd"))
            credentials = grpc.ssl_channel_credentials(authority, pair, pair)
            self.channel = grpc.secure_channel(f"ipv4:{endpoints}", credentials, options)
        else:
            self.channel = grpc.insecure_channel(f"ipv4:{endpoints}", options)

    def call(self, name: str, requests: Iterator[dict], token: str, timeout: float | None) -> Iterator[dict]:
        method = descriptor_pool.Default().FindMethodByName(f"etcdserverpb.{name}")
        request, response = map(message_factory.GetMessageClass, (method.input_type, method.output_type))
        path = "/etcdserverpb." + name.replace(".", "/")
        messages = (json_format.ParseDict(fields, request()).SerializeToString() for fields in requests)
        metadata = [("token", token)] if token else []
        if CERTIFICATES and name == "Watch.Watch":
            metadata.append(("hasleader", "true"))
        try:
            if method.client_streaming:
                replies = self.channel.stream_stream(path)(messages, None, metadata)
            else:
                replies = [self.channel.unary_unary(path)(next(messages), timeout, metadata)]
            for reply in replies:
                yield json_format.MessageToDict(response.FromString(reply), preserving_proto_field_name=True)
        except grpc.RpcError as error:
            raise failure(error.code().value[0], error.details()) from None


class Json:
    """Stays with one member until that fails, as Patroni does. A refused connection fails no call."""

    def __init__(self, endpoints: str) -> None:
        self.endpoints = endpoints.split(",")

    def avoid(self, endpoint: str) -> None:
        self.endpoints = sorted(self.endpoints, key=endpoint.__eq__)

    def call(self, name: str, requests: Iterator[dict], token: str, timeout: float | None) -> Iterator[dict]:
        headers = {"Authorization": token} if token else {}
        for request in requests:
            for endpoint in self.endpoints:
                connection = http.client.HTTPConnection(endpoint, timeout=timeout)
                try:
                    connection.request("POST", f"/v3/{ROUTES[name]}", json.dumps(request), headers)
                    yield from map(self.decode, connection.getresponse())
                    break
                except ConnectionRefusedError:
                    self.avoid(endpoint)
                except (OSError, ValueError, http.client.HTTPException, Unavailable) as error:
                    self.avoid(endpoint)
                    raise Unavailable(repr(error)) from None
                finally:
                    connection.close()

    @staticmethod
    def decode(line: bytes) -> dict:
        reply = json.loads(line)
        status = reply["error"] if isinstance(reply.get("error"), dict) else reply
        if "code" in status:
            raise failure(status["code"], status["message"])
        return reply.get("result", reply)


class Session:
    def __init__(self, kind: str, line: str) -> None:
        self.name, endpoints, *numbers = line.split()
        self.ttl, self.deadline, self.pause_ms, self.next_revision = map(int, numbers)
        self.transport = Json(endpoints) if kind == "json" else Grpc(endpoints, kind)
        self.key = base64.b64encode(self.name.encode()).decode()
        self.token = ""

    def report(self, what: str, detail: object) -> None:
        os.write(1, f"{self.name} {what} {detail}".replace("\n", " ").encode() + b"\n")

    def renews_token(self, error: Failure) -> bool:
        if is_refused := "invalid auth token" in str(error):
            self.report("token-refused", error)
            self.log_in()
        return is_refused

    def log_in(self) -> None:
        self.token = self.retry("Auth.Authenticate", {"name": "root", "password": "root"})["token"]

    def retry(self, name: str, request: dict) -> dict:
        """Repeats a call until it succeeds, and reports each failure."""
        while True:
            time.sleep(self.pause_ms / 1000)
            token = "" if name == "Auth.Authenticate" else self.token
            try:
                for response in self.transport.call(name, iter([request]), token, self.deadline):
                    return response
                raise Failure("no response")
            except Failure as error:
                if not self.renews_token(error):
                    self.report("call-failed", error)

    def keep_open(self, stream: Callable[[], None], ending: str) -> None:
        while True:
            try:
                stream()
            except Unavailable as error:
                self.report("note", f"{stream.__name__}: {error}")
            except Failure as error:
                if not self.renews_token(error):
                    return self.report(ending, error)
            time.sleep(self.pause_ms / 1000)

    def renew(self) -> None:
        def requests() -> Iterator[dict]:
            while True:
                yield {"ID": self.lease}
                time.sleep(self.ttl / 3)

        for response in self.transport.call("Lease.LeaseKeepAlive", requests(), self.token, self.ttl / 3):
            if int(response.get("TTL", 0)) <= 0:
                raise Failure("expired")

    def watch(self) -> None:
        create = {"create_request": {"key": self.key, "start_revision": self.next_revision}}
        for response in self.transport.call("Watch.Watch", iter([create]), self.token, None):
            if response.get("canceled"):
                raise Failure(response.get("cancel_reason"))
            for event in response.get("events", []):
                self.report("event", event["kv"]["version"])
                self.next_revision = int(event["kv"]["mod_revision"]) + 1

    def run(self) -> None:
        if not CERTIFICATES:
            self.log_in()
        self.lease = self.retry("Lease.LeaseGrant", {"TTL": self.ttl})["ID"]
        self.report("lease", self.lease)
        for stream in (self.renew, "lease-lost"), (self.watch, "watch-ended"):
            threading.Thread(target=self.keep_open, args=stream).start()
        while True:
            self.retry("KV.Put", {"key": self.key})
            self.report("put", "ok")
            if CERTIFICATES:
                self.retry("KV.Range", {"key": self.key})


def main(kind: str, descriptors: str) -> None:
    for file in descriptor_pb2.FileDescriptorSet.FromString(Path(descriptors).read_bytes()).file:
        descriptor_pool.Default().Add(file)
    for line in sys.stdin:
        threading.Thread(target=Session(kind, line).run, daemon=True).start()


if __name__ == "__main__":
    main(*sys.argv[1:])
