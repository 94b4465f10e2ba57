"""The manual as the packages ship it: in the repository's layout, so that its relative links resolve unchanged."""

import os
import re
from pathlib import Path

ENTRY_POINTS = ("README.md", "CHANGELOG.md", "SECURITY.md", "LICENSE", "docs")
# The path of a link or an image, without its anchor. A URL does not match, because of its colon.
RELATIVE_LINK = re.compile(r"\]\(([^\s:#)]+)[#)]")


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
