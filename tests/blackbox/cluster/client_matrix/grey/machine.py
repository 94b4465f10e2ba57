"""Paths, commands and waits. The working directory of a cell is a temporary one."""

import os
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

ROOT = Path(__file__).resolve().parents[5]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
TOOLS = TARGET / "network-tools"


def shell(script: str, text: str = "") -> str:
    return subprocess.run(["sh", "-ec", script], input=text, stdout=subprocess.PIPE, text=True, check=True).stdout


def holds_within(seconds: float, condition: Callable[[], object]) -> bool:
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(0.25)
    return True


def wait_until(what: str, condition: Callable[[], object]) -> None:
    assert holds_within(120, condition), f"timed out waiting until {what}"
