"""Generates the software bill of materials of the packaged programs, as CycloneDX 1.5 JSON.

It lists the same crates as the licence notices. Scanners match crates and Debian's packages by purl, and other code by
CPE. The tools in the image with a shell are not part of it: scanners find them in that image's dpkg database.
"""

import hashlib
import json
import re
import subprocess
from collections.abc import Mapping
from datetime import UTC, datetime
from pathlib import Path
from urllib.parse import quote

import mirror
from glibc import Glibc
from notices import Crate, linked_crates

Component = dict[str, object]


def sha256(digest: str) -> list[dict[str, str]]:
    return [{"alg": "SHA-256", "content": digest}]


def cpe(vendor: str, product: str, version: str) -> str:
    return f"cpe:2.3:a:{vendor}:{product}:{version}:*:*:*:*:*:*:*"


def generic_component(kind: str, name: str, version: str) -> Component:
    """Code that no registry has. As `pkg:cargo`, a program would be taken for a stranger's crate of the same name."""
    return {"type": kind, "name": name, "version": version, "purl": f"pkg:generic/{name}@{version}"}


def glibc_components(glibc: Glibc) -> list[Component]:
    """Debian fixes vulnerabilities without changing upstream's version, so scanners need its version and release."""
    package, source = glibc.library, glibc.source
    qualifiers = f"arch={package.architecture}&distro=debian-{mirror.RELEASE}"
    library: Component = {
        "type": "library",
        "name": source.name,
        "version": source.version,
        "licenses": [{"expression": "LGPL-2.1-or-later"}],
        "purl": f"pkg:deb/debian/{source.name}@{quote(source.version)}?{qualifiers}",
        "cpe": cpe("gnu", "glibc", source.version.partition("-")[0]),
    }
    return [{"type": "operating-system", "name": "debian", "version": mirror.RELEASE}, library]


def bundled_components(crate: Crate) -> list[Component]:
    """Advisories for zstd name the C library, and not the crate that bundles it."""
    if crate.name != "zstd-sys":
        return []
    version = crate.version.split("+zstd.")[1]
    return [generic_component("library", "zstd", version) | {"cpe": cpe("facebook", "zstandard", version)}]


def crate_component(crate: Crate, checksum: str | None) -> Component:
    component: Component = {"type": "library", "name": crate.name, "version": crate.version}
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
    components = [
        generic_component("application", name, version) | {"hashes": sha256(hashlib.sha256(content).hexdigest())}
        for name, content in programs.items()
    ]
    rust = rustc.stdout.split()[1]
    components.append(generic_component("library", "rust-std", rust) | {"cpe": cpe("rust-lang", "rust", rust)})
    if glibc:
        components += glibc_components(glibc)
    for crate in linked_crates(root, list(programs), f"{architecture}-unknown-linux-gnu"):
        components.append(crate_component(crate, checksums.get((crate.name, crate.version))))
        components += bundled_components(crate)
    for component in components:
        component["bom-ref"] = component.get("purl", component["name"])
    metadata = {
        "timestamp": datetime.fromtimestamp(time, UTC).isoformat(),
        "component": {"type": "application", "name": f"ringd-linux-{architecture}", "version": version},
    }
    document = {"bomFormat": "CycloneDX", "specVersion": "1.5", "version": 1}
    return json.dumps(document | {"metadata": metadata, "components": components}, indent=1).encode() + b"\n"
