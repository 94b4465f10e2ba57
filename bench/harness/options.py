"""A benchmark's options as data, and those that several benchmarks have."""

import argparse
import os
import shutil
from argparse import Namespace
from collections.abc import Callable
from pathlib import Path
from typing import Any

from .machine import ROOT, TARGET


class UsageError(Exception):
    """Options that do not fit together."""


class Option:
    """Its type is that of its default. `quick` is the default of a smoke test, and `settings` are argparse's."""

    def __init__(self, flag: str, default: object, text: str, quick: object = None, **settings: object) -> None:
        self.flag = flag
        self.name = flag.lstrip("-").replace("-", "_")
        self.default = default
        self.quick = default if quick is None else quick
        self.text = text
        self.settings: dict[str, Any] = settings

    def add_to(self, parser: argparse.ArgumentParser) -> None:
        implied: dict[str, Any] = {"help": self.text.replace("%", "%%")}
        if self.default is False:
            implied["action"] = "store_true"
        elif isinstance(self.default, int | float):
            implied["type"] = type(self.default)
        if self.default:
            values = self.default if isinstance(self.default, list | tuple) else [self.default]
            implied["help"] += f" ({','.join(map(str, values))})".replace(f"{ROOT}/", "").replace("%", "%%")
        parser.add_argument(self.flag, **implied | self.settings)

    def complete(self, arguments: Namespace) -> None:
        """Sets the default, which depends on --quick. Where it does, zero asks for it too."""
        value = getattr(arguments, self.name)
        if value is None or (value == 0 and self.quick != self.default):
            setattr(arguments, self.name, self.quick if arguments.quick else self.default)


def exclusive(arguments: Namespace, *names: str) -> None:
    given = [f"--{name.replace('_', '-')}" for name in names if getattr(arguments, name)]
    if len(given) > 1:
        raise UsageError(f"{' and '.join(given)} exclude each other")


def at_least(minimum: float) -> Callable[[str], float]:
    def number(text: str) -> float:
        if not (value := type(minimum)(text)) >= minimum:
            raise argparse.ArgumentTypeError(f"must be at least {minimum:g}")
        return value

    return number


def executable(text: str) -> Path:
    if not (found := shutil.which(os.path.abspath(text)) or shutil.which(text)):
        raise argparse.ArgumentTypeError(f"{text} is not an executable file")
    return Path(found).resolve()


def program(flag: str, text: str, default: Path | None = None, **settings: object) -> Option:
    return Option(flag, default, text if default else f"{text}, instead of building it", **PROGRAM | settings)


def seconds(default: float | None, text: str = "of each run", quick: float | None = None) -> Option:
    return Option("--seconds", default, text, quick, type=float)


def rounds(default: int | None, text: str = "of each server in turn", minimum: int = 0) -> Option:
    return Option("--rounds", default, text, default and 1, type=at_least(minimum))


def keys(default: int | None, text: str = "in the store", quick: int | None = None) -> Option:
    return Option("--keys", default, text, quick, type=int)


POSITIVE = at_least(0.001)
PROGRAM = {"type": executable, "metavar": "PATH"}
QUICK = Option("--quick", False, "a smoke test, whose figures are neither judged nor published")
OUTPUT = Option("--output", None, "for the results, instead of a new one in target/", type=Path, metavar="DIRECTORY")
ETCD = program("--etcd", "the etcd to compare with")
NO_ETCD = Option("--no-etcd", False, "measure only ringd")
ONE_SERVER = Option("--only", None, "measure one server", choices=("ringd", "etcd"))
MEMBER_FLAGS = Option("--flags", "", "further flags for every member, as one argument")
GO_BENCH = program("--apiserver-bench", "the Go benchmark, with steady-client beside it")
BINARIES = (program("--ringd", "the server"), program("--loader", "ringd-bench"))
BUILD = (*BINARIES, Option("--debug", False, "debug builds"))
PREBUILT_RINGD = program("--ringd", "the server", TARGET / "release/ringd")
# What the runner reads, for the benchmarks that lack these options.
ABSENT = {"quick": False, "debug": False, "no_etcd": False, "output": None, "keys": None, "seconds": 0, "rounds": 1}
