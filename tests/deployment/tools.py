"""The programs that these tests run, and the chart as helm renders it."""

import base64
import json
import os
import shutil
import subprocess
import tempfile
import time
import unittest
from collections.abc import Callable
from pathlib import Path
from typing import Any

import yaml

ROOT = Path(__file__).resolve().parents[2]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
CHART = ROOT / "packaging/chart"
VERSION = yaml.safe_load((CHART / "Chart.yaml").read_text())["appVersion"]
RINGD = Path(os.environ.get("RINGD_BINARY", TARGET / "debug/ringd")).resolve()
RINGCTL = Path(os.environ.get("RINGCTL_BINARY", TARGET / "debug/ringctl")).resolve()
HELM = TARGET / "deployment-tools/helm"
ALL_OPTIONS = Path(__file__).with_name("all-options.yaml")
NAMESPACE = "test"
WITH_TLS = "--set=auth.client.secureTransport=true"
WAIT_SECONDS = 180
# No kubeconfig, proxy or credential of the machine applies.
ENVIRONMENT = {"PATH": os.environ["PATH"] + ":/usr/sbin", "HOME": tempfile.gettempdir()}

Json = dict[str, Any]


class CommandFailed(AssertionError):
    """Its text has the command's output."""


def need(program: object) -> None:
    if not shutil.which(str(program), path=ENVIRONMENT["PATH"]):
        raise unittest.SkipTest(f"{program} is not installed; see scripts/setup-tests")


def need_own_network() -> None:
    if "RINGD_ISOLATED" not in os.environ:
        raise unittest.SkipTest("needs root, and tests/deployment/run")
    run("ip", "link", "set", "lo", "up")


def run(*command: object, stdin: str = "") -> str:
    need(command[0])
    words = [str(word) for word in command]
    done = subprocess.run(words, input=stdin, env=ENVIRONMENT, capture_output=True, text=True, timeout=WAIT_SECONDS)
    if done.returncode:
        raise CommandFailed(f"{words[0]} exited with {done.returncode}:\n{done.stdout}{done.stderr}")
    return done.stdout


def wait_until(what: str, condition: Callable[[], object], seconds: int = WAIT_SECONDS, pause: float = 0.5) -> None:
    """A command that fails counts as a condition that does not hold yet."""
    deadline, failure = time.monotonic() + seconds, None
    while time.monotonic() < deadline:
        try:
            if condition():
                return
        except CommandFailed as error:
            failure = error
        time.sleep(pause)
    raise AssertionError(f"timed out waiting until {what}") from failure


def parse(manifests: str) -> dict[str, Json]:
    """Kubernetes objects by KIND/NAME."""
    objects = filter(None, yaml.load_all(manifests, getattr(yaml, "CSafeLoader", yaml.SafeLoader)))
    return {f"{each['kind']}/{each['metadata']['name']}": each for each in objects}


def render(values: Json, *flags: object, release: str = "ringd", chart: Path = CHART) -> dict[str, Json]:
    command = (HELM, "template", release, chart, "--namespace", NAMESPACE, *flags, "--values=-")
    return parse(run(*command, stdin=json.dumps(values)))


def render_new(values: Json, *flags: object, **options: str | Path) -> dict[str, Json]:
    """With the client TLS that an installation chooses, unless the values or flags set it."""
    client = (values.get("auth") or {}).get("client") or {}
    choice = [] if isinstance(client.get("secureTransport"), bool) else [WITH_TLS]
    return render(values, *choice, *flags, **options)


def secret_files(secret: Json) -> dict[str, str]:
    return {key: base64.b64decode(text).decode() for key, text in secret["data"].items()}


def verify(certificate: str, cas: str, host: str) -> None:
    """Fails unless OpenSSL accepts a server's certificate for this host."""
    with tempfile.NamedTemporaryFile("w") as file:
        file.write(cas)
        file.flush()
        checks = ("-x509_strict", "-purpose", "sslserver", "-verify_hostname", host)
        run("openssl", "verify", "-trusted", file.name, *checks, stdin=certificate)


def certificate(common_name: str, names: str, ca: Path) -> dict[str, str]:
    """The files of a TLS Secret for these alternative names. The CA in the directory `ca` is created if necessary."""
    request = ("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes")
    if not (ca / "ca.crt").exists():
        run(*request, "-subj", "/CN=test CA", "-keyout", ca / "ca.key", "-out", ca / "ca.crt")
    files = ("-CA", ca / "ca.crt", "-CAkey", ca / "ca.key", "-keyout", ca / "tls.key", "-out", ca / "tls.crt")
    extensions = ("-addext", f"subjectAltName={names}", "-addext", "basicConstraints=CA:FALSE")
    run(*request, "-subj", f"/CN={common_name}", *files, *extensions)
    return {name: (ca / name).read_text() for name in ("ca.crt", "tls.crt", "tls.key")}
