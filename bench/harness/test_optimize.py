"""Tests of `scripts/bench optimize`: its cargo commands, without building, and its training on a debug build."""

import argparse
import pathlib
import tempfile
import unittest
from unittest import mock

from . import optimize
from .machine import TARGET
from .runner import Settings
from .server import Server
from .test_support import InDirectory

HOST = "x86_64-unknown-linux-gnu"


def builds(glibc: str | None, rustflags: str = "") -> list[tuple[list[str], dict[str, str]]]:
    """The command and environment of the instrumented and of the optimized build."""
    with (
        tempfile.TemporaryDirectory() as directory,
        mock.patch.multiple(
            optimize,
            OPTIMIZED=pathlib.Path(directory),
            train=mock.DEFAULT,
            profdata=mock.DEFAULT,
            rustc_prints=lambda _: HOST,
        ),
        mock.patch("shutil.copy"),
        mock.patch("builtins.print"),
        mock.patch("subprocess.run") as run,
    ):
        optimize.run(argparse.Namespace(glibc=glibc, rustflags=rustflags))
    return [(call.args[0], call.kwargs["env"]) for call in run.call_args_list if "env" in call.kwargs]


class Builds(unittest.TestCase):
    def test_default_builds_differ_only_in_the_profile_flag(self) -> None:
        (instrumented, first), (optimized, second) = builds(None)
        self.assertEqual(instrumented, optimized)
        self.assertIn("-Cprofile-generate=", first["CARGO_ENCODED_RUSTFLAGS"])
        self.assertIn("-Cprofile-use=", second["CARGO_ENCODED_RUSTFLAGS"])

    def test_both_static_builds_link_statically(self) -> None:
        (instrumented, first), (optimized, second) = builds(None, rustflags="-Ctarget-feature=+crt-static")
        self.assertEqual(instrumented, optimized)
        for environment in (first, second):
            self.assertIn("+crt-static", environment["CARGO_ENCODED_RUSTFLAGS"])

    def test_build_for_an_older_glibc_keeps_the_symbol_names_of_the_profile(self) -> None:
        (instrumented, first), (optimized, second) = builds("2.28")
        self.assertEqual((instrumented[1], instrumented[-1]), ("build", HOST))
        self.assertEqual((optimized[1], optimized[-1]), ("zigbuild", f"{HOST}.2.28"))
        self.assertEqual(instrumented[2:-1], optimized[2:-1])
        different = {name for name in first | second if first.get(name) != second.get(name)}
        self.assertEqual(different, {"CARGO_ENCODED_RUSTFLAGS", "CARGO_TARGET_DIR"})
        self.assertIn("-Cprofile-use=", second["CARGO_ENCODED_RUSTFLAGS"])


class Training(InDirectory):
    def test_every_member_exits_cleanly_so_that_it_writes_its_counts(self) -> None:
        settings = Settings("quick", seconds=0.5, keys=500)
        with mock.patch.object(Server, "start", autospec=True, side_effect=Server.start) as start:
            optimize.train(TARGET / "debug/ringd", TARGET / "debug/ringd-bench", settings, self.folder)
        members = [call.args[0] for call in start.call_args_list]
        self.assertEqual({member.process.returncode for member in members}, {0})
        self.assertIn("--peer-client-cert-auth", members[0].command)
        self.assertEqual(len(members[0].place.peers), 3)
