"""The manual as the packages ship it: in the repository's layout, so that its relative links resolve unchanged."""

import os
import re
from pathlib import Path

ENTRY_POINTS = ("README.md", "CHANGELOG.md", "SECURITY.md", "LICENSE", "docs")
# The path of a link or an image, without its anchor. A URL does not match, because of its colon.
RELATIVE_LINK = re.compile(r"\]\(([^\s:#)]+)[#)]")
# The pages that 0.2.0 shipped in one folder, by their present folder in docs.
MOVED = {
    "start": "install migration tutorial",
    "operating": "backup clusters diagnostics failover flow-control repair sizing standby-cluster tenants tls users",
    "runbooks": "salvage",
    "reference": "client compatibility configuration import json ringctl",
    "internals": "backup-format bbolt benchmarking pages replication safety testing wal",
}
SUCCESSORS = {name: f"docs/{folder}/{name}.md" for folder, names in MOVED.items() for name in names.split()} | {
    "development": "CONTRIBUTING.md",
    "measurements": "PERF.md",
    "operations": "docs/README.md",
    "scrubbing": "docs/operating/repair.md",
}


def redirects(folder: str) -> dict[str, bytes]:
    """A page in `folder` for each one of 0.2.0, which older units and messages name. It links to its successor."""
    links = {name: os.path.relpath(page, folder) for name, page in SUCCESSORS.items()}
    return {
        str(Path(folder, f"{name}.md")): f"This page has moved to [{link}]({link}).\n".encode()
        for name, link in links.items()
    }


def files(root: Path) -> dict[str, bytes]:
    """The entry points and every file that their links lead to, by path below `root`."""
    found: dict[str, bytes] = {}
    pending = [root / name for name in ENTRY_POINTS]
    while pending:
        # Not `resolve`: a symbolic link, such as the dashboard in docs, is shipped as a copy under its own name.
        path = Path(os.path.normpath(pending.pop()))
        name = str(path.relative_to(root))
        if path.is_dir():
            pending += path.iterdir()
        elif path.is_file() and name not in found:
            found[name] = path.read_bytes()
            if path.suffix == ".md":
                pending += (path.parent / link for link in RELATIVE_LINK.findall(found[name].decode()))
    return dict(sorted(found.items()))
