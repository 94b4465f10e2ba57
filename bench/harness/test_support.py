"""What several tests share."""

import contextlib
import io
import tempfile
import unittest
from contextlib import ExitStack
from pathlib import Path
from unittest import mock

from .cluster import Cluster
from .figures import OURS, OURS_ON_EPOLL
from .runner import Runner, Settings
from .server import Server


class InDirectory(unittest.TestCase):
    """Has a temporary `folder`, and hides the progress on standard error."""

    def setUp(self) -> None:
        self.stack = ExitStack()
        self.addCleanup(self.stack.close)
        self.folder = Path(self.stack.enter_context(tempfile.TemporaryDirectory()))
        self.stack.enter_context(contextlib.redirect_stderr(io.StringIO()))
        self.stack.enter_context(mock.patch("os.sync"))

    def script(self, name: str, text: str) -> Path:
        path = self.folder / name
        path.write_text(text)
        path.chmod(0o700)
        return path

    def runner(self, *only: str, **settings: float) -> Runner:
        """Of ringd and etcd, whose processes are mocks. `self.started` has the members."""
        self.started: list[Server] = []

        def start(server: Server) -> None:
            server.process = mock.Mock(pid=1)
            server.log.write_text("")
            self.started.append(server)

        self.stack.enter_context(mock.patch.object(Server, "start", start))
        self.stack.enter_context(mock.patch.object(Cluster, "await_ready"))
        programs = dict.fromkeys((OURS, OURS_ON_EPOLL, "etcd"), ("unused",))
        results = {"references": ["etcd"]}
        paths = {"output": self.folder, "work": self.folder, "go_bench": self.folder / "apiserver-bench"}
        return Runner(Settings(only=only, **settings), programs, self.folder / "ringd-bench", results, **paths)

    def started_names(self) -> list[str]:
        return [server.name for server in self.started]
