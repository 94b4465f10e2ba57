"""A relay for a member's peer port that stalls native snapshots, whose series exist only during a transfer."""

import contextlib
import select
import socket
import socketserver
import threading
from collections.abc import Iterator

SNAPSHOT_REQUEST = b"GET /raft/native/pages"
STALL_AFTER_BYTES = 1 << 20


def forward(peer: socket.socket, member: socket.socket) -> None:
    is_snapshot = False
    sent = 0
    while True:
        sources = [peer] if is_snapshot and sent > STALL_AFTER_BYTES else [peer, member]
        for source in select.select(sources, [], [])[0]:
            data = source.recv(1 << 16)
            if not data:
                return
            if source is peer:
                is_snapshot |= SNAPSHOT_REQUEST in data
                member.sendall(data)
            else:
                sent += len(data)
                peer.sendall(data)


@contextlib.contextmanager
def relay(port: int) -> Iterator[int]:
    """Yields a local port that leads to `port`."""

    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            # Peers reconnect after any failure.
            with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port)) as member:
                forward(self.request, member)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield server.server_address[1]
        finally:
            server.shutdown()
