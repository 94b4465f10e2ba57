"""Runs on each host: holds the members' ports during the preflight, and measures the link to another host's."""

import contextlib
import os
import socket
import statistics
import threading
import time

from ..figures import Json
from ..machine import Failure

GREETING = b"ringd-bench probe\n"
ROUND_TRIPS = 20
TIMEOUT_SECONDS = 5
BLOCK_BYTES = 1 << 18


def endpoint(address: str, port: int) -> str:
    return f"[{address}]:{port}" if ":" in address else f"{address}:{port}"


class Listeners:
    def __init__(self) -> None:
        self.sockets: list[socket.socket] = []

    def open(self, address: str, port: int) -> None:
        family = socket.AF_INET6 if ":" in address else socket.AF_INET
        try:
            listener = socket.create_server((address, port), family=family)
        except OSError as error:
            raise Failure(f"failed to listen on {endpoint(address, port)}: {os.strerror(error.errno or 0)}") from error
        self.sockets.append(listener)
        threading.Thread(target=accept, args=(listener,), daemon=True).start()

    def close(self) -> None:
        while self.sockets:
            with self.sockets.pop() as listener:
                # Closing alone would not wake the thread that accepts, and the port would stay in use.
                listener.shutdown(socket.SHUT_RDWR)


def accept(listener: socket.socket) -> None:
    with contextlib.suppress(OSError):
        while True:
            connection, peer = listener.accept()
            with connection, contextlib.suppress(OSError):
                answer(connection, peer[0])


def answer(connection: socket.socket, source: str) -> None:
    """Greets with the source address, echoes single bytes, and then discards the rest."""
    connection.settimeout(TIMEOUT_SECONDS)
    connection.sendall(GREETING + source.encode() + b"\n")
    for _ in range(ROUND_TRIPS):
        connection.sendall(connection.recv(1))
    buffer = bytearray(BLOCK_BYTES)
    while connection.recv_into(buffer):
        pass


def measure(address: str, port: int, seconds: float) -> Json:
    """The round trip, the rate of one TCP stream over `seconds`, and this host's address as the other sees it."""
    try:
        with socket.create_connection((address, port), TIMEOUT_SECONDS) as connection:
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            with connection.makefile("rb") as reader:
                # Nothing is sent before the greeting, in case the address leads to somebody else's service.
                if reader.readline(len(GREETING)) != GREETING:
                    raise Failure(f"another service answers at {endpoint(address, port)}")
                source = reader.readline(100).decode().strip()
            round_trips = []
            for _ in range(ROUND_TRIPS):
                began = time.perf_counter()
                connection.sendall(b".")
                connection.recv(1)
                round_trips.append(time.perf_counter() - began)
            rate = stream(connection, seconds)
    except OSError as error:
        raise Failure(f"failed to reach {endpoint(address, port)}: {error.strerror or error}") from error
    return {"source": source, "round_trip_us": 1e6 * statistics.median(round_trips), "byte_rate": rate}


def stream(connection: socket.socket, seconds: float) -> float:
    block = bytes(BLOCK_BYTES)
    sent = 0
    began = time.perf_counter()
    while time.perf_counter() - began < seconds:
        sent += connection.send(block)
    # The other side closes when it has read everything, so bytes in buffers do not count as delivered.
    connection.shutdown(socket.SHUT_WR)
    connection.recv(1)
    return sent / (time.perf_counter() - began)
