"""Runs ringd and ringctl without the caller's variables, which could change their output or name a real cluster."""

import subprocess
import sys
from pathlib import Path

TIMEOUT_SECONDS = 120


def output(program: Path, *arguments: str, stdin: bytes = b"") -> str:
    result = subprocess.run([program, *arguments], input=stdin, env={}, capture_output=True, timeout=TIMEOUT_SECONDS)
    if result.returncode != 0:
        sys.exit(f"reference: {program.name} {' '.join(arguments)} failed: {result.stderr.decode()}")
    return (result.stdout or result.stderr).decode()
