"""Mutual TLS for the servers, the load generator and the checks, all of which read it from the environment."""

import contextlib
import os
import pathlib
import subprocess
from collections.abc import Iterator

from . import grpc

NEW_CERTIFICATE = ("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes")
EXTENSIONS = (
    "basicConstraints=critical,CA:FALSE",
    "subjectAltName=IP:127.0.0.1",
    "extendedKeyUsage=serverAuth,clientAuth",
)


@contextlib.contextmanager
def mutual_tls(directory: pathlib.Path) -> Iterator[None]:
    """Makes a CA and one certificate for members and clients alike, and puts them into the environment."""
    ca, ca_key, certificate, key = (str(directory / name) for name in ("ca.pem", "ca.key", "leaf.pem", "leaf.key"))
    signing = ["-CA", ca, "-CAkey", ca_key, *(word for extension in EXTENSIONS for word in ("-addext", extension))]
    for arguments in (
        ["-subj", "/CN=bench-ca", "-out", ca, "-keyout", ca_key],
        ["-subj", "/CN=bench", "-out", certificate, "-keyout", key, *signing],
    ):
        subprocess.run([*NEW_CERTIFICATE, *arguments], check=True, capture_output=True)
    variables = {grpc.TLS: "1", grpc.CA: ca, grpc.CERT: certificate, grpc.KEY: key}
    before = {name: os.environ[name] for name in variables if name in os.environ}
    os.environ.update(variables)
    try:
        yield
    finally:
        for name in variables:
            del os.environ[name]
        os.environ.update(before)
