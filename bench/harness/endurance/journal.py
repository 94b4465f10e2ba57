"""The record of a run: JSON lines with a kind and a Unix time, appended as things happen."""

import contextlib
import json
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

FILE_NAME = "samples.jsonl"
Record = dict[str, Any]


class Journal:
    def __init__(self, folder: Path) -> None:
        self.path = folder / FILE_NAME
        self.lock = threading.Lock()

    def add(self, kind: str, **fields: object) -> None:
        with self.lock, self.path.open("a") as file:
            print(json.dumps({"kind": kind, "time": time.time(), **fields}), file=file)
        if kind not in ("sample", "window"):
            # A closed terminal must not end the run.
            with contextlib.suppress(OSError):
                print(time.strftime("%T"), kind, json.dumps(fields), flush=True)

    @contextlib.contextmanager
    def catching(self, kind: str, what: str) -> Iterator[None]:
        """Records an exception instead of raising it: as a `failure`, or as a `warning`, which fails no run."""
        try:
            yield
        except Exception as error:
            self.add(kind, message=f"failed to {what}: {type(error).__name__}: {error}")


def read(folder: Path) -> list[Record]:
    """Ignores a last line that is still being written."""
    return [json.loads(line) for line in (folder / FILE_NAME).read_text().split("\n")[:-1]]
