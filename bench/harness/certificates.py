"""Mutual TLS for the servers, the load generator and the checks, all of which read it from the environment."""

import contextlib
import os
import pathlib
from collections.abc import Iterator, Sequence

from . import gateway
from .process import output_of

NEW_CERTIFICATE = ("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes")
EXTENSIONS = ("basicConstraints=critical,CA:FALSE", "extendedKeyUsage=serverAuth,clientAuth")


@contextlib.contextmanager
def mutual_tls(directory: pathlib.Path) -> Iterator[None]:
    """Makes a CA and one certificate for members and clients alike, and puts them into the environment."""
    ca, _ = certify(directory, "ca")
    certificate, key = certify(directory, "bench")
    variables = {gateway.TLS: "1", gateway.CA: ca, gateway.CERT: certificate, gateway.KEY: key}
    before = {name: os.environ[name] for name in variables if name in os.environ}
    os.environ.update(variables)
    try:
        yield
    finally:
        for name in variables:
            del os.environ[name]
        os.environ.update(before)


def certify(directory: pathlib.Path, name: str, addresses: Sequence[str] = ("127.0.0.1",)) -> tuple[str, str]:
    """Returns the files of a new certificate and its key. The CA in `directory` signs all but its own."""
    certificate, key = (str(directory / f"{name}.{suffix}") for suffix in ("pem", "key"))
    extensions = (*EXTENSIONS, "subjectAltName=" + ",".join(f"IP:{address}" for address in addresses))
    signing = ["-CA", directory / "ca.pem", "-CAkey", directory / "ca.key", *(f"-addext={each}" for each in extensions)]
    files = ("-out", certificate, "-keyout", key)
    output_of(*NEW_CERTIFICATE, "-subj", f"/CN={name}", *files, *(() if name == "ca" else signing))
    return certificate, key


def client_tls_flags(side: str = "") -> list[str]:
    files = {"cacert": gateway.CA, "cert": gateway.CERT, "key": gateway.KEY}
    return [f"--{side}{flag}={os.environ[variable]}" for flag, variable in files.items() if variable in os.environ]
