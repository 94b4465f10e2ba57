"""Generates the software bill of materials of the packaged programs, as CycloneDX 1.5 JSON.

It lists the same crates as the licence notices. The system files in the container images are not part of it.
"""

import hashlib
import json
import re
import subprocess
from collections.abc import Mapping
from datetime import datetime, timezone
from pathlib import Path

from notices import Crate, Glibc, linked_crates


def sha256(digest: str) -> list[dict[str, str]]:
    return [{"alg": "SHA-256", "content": digest}]


def crate_component(crate: Crate, checksum: str | None) -> dict[str, object]:
    component: dict[str, object] = {"type": "library", "name": crate.name, "version": crate.version}
    # Old crates separate alternatives with a slash, which SPDX does not allow.
    component["licenses"] = [{"expression": " OR ".join(part.strip() for part in crate.licence.split("/"))}]
    component["purl"] = f"pkg:cargo/{crate.name}@{crate.version.replace('+', '%2B')}"
    if checksum:
        component["hashes"] = sha256(checksum)
    return component


def sbom(
    root: Path, version: str, architecture: str, programs: Mapping[str, bytes], glibc: Glibc | None, time: int
) -> bytes:
    """Returns the SBOM of `programs`, which are named after their packages in the workspace at `root`."""
    lock_file = (root / "Cargo.lock").read_text(encoding="utf-8")
    locked = re.findall(r'name = "(.+)"\nversion = "(.+)"\nsource = .+\nchecksum = "(.+)"', lock_file)
    checksums = {(name, version): checksum for name, version, checksum in locked}
    rustc = subprocess.run(["rustc", "--version"], cwd=root, check=True, stdout=subprocess.PIPE, text=True)
    components: list[dict[str, object]] = [
        {"type": "application", "name": name, "version": version, "hashes": sha256(hashlib.sha256(content).hexdigest())}
        for name, content in programs.items()
    ]
    components.append({"type": "library", "name": "rust-std", "version": rustc.stdout.split()[1]})
    if glibc:
        licences = [{"expression": "LGPL-2.1-or-later"}]
        components.append({"type": "library", "name": "glibc", "version": glibc.version, "licenses": licences})
    for crate in linked_crates(root, list(programs), f"{architecture}-unknown-linux-gnu"):
        components.append(crate_component(crate, checksums.get((crate.name, crate.version))))
    metadata = {
        "timestamp": datetime.fromtimestamp(time, timezone.utc).isoformat(),
        "component": {"type": "application", "name": f"ringd-linux-{architecture}", "version": version},
    }
    document = {"bomFormat": "CycloneDX", "specVersion": "1.5", "version": 1}
    return json.dumps(document | {"metadata": metadata, "components": components}, indent=1).encode() + b"\n"
