"""HAProxy and nginx: the manual's configurations, their common variants, and a proxy that pools peer connections."""

import re
import subprocess
from pathlib import Path

from cluster import PLAINTEXT_PORT, Cluster
from machine import ROOT, TOOLS

POOLING = """
listen peer
    mode http
    timeout connect 2s
    timeout client 1h
    timeout server 1h
    option http-no-delay
    http-reuse always
    bind {host}:2380 ssl crt server.pem ca-file ca.crt verify required
    server member {host}:{port} ssl crt server.pem ca-file ca.crt
"""
# What each variant replaces in the manual's configuration. Few of those in use close a failed member's connections.
VARIANTS = {
    "haproxy-health": {"/readyz": "/health", "on-marked-down shutdown-sessions": ""},
    "haproxy-tcp": {"option httpchk.*": "", "default-server check-ssl.*": "", "on-marked-down shutdown-sessions": ""},
    "nginx-defaults": {"keepalive 16;": "", "grpc_connect_timeout.*": ""},
    "nginx-plaintext": {"keepalive 16;": "", "grpcs:": "grpc:", ":2379;": f":{PLAINTEXT_PORT};"},
}


def spawn(cluster: Cluster, command: list[str | Path]) -> None:
    with Path(cluster.settings.output, "proxy.log").open("a") as log:
        subprocess.Popen(command, stdout=log, stderr=log)


def start_haproxy(cluster: Cluster, configuration: str, launcher: list[str]) -> None:
    Path("haproxy.cfg").write_text(configuration)
    spawn(cluster, [*launcher, TOOLS / "haproxy", "-db", "-n", "200", "-f", "haproxy.cfg"])


def start_nginx(cluster: Cluster, configuration: str) -> None:
    paths = "".join(f"{use}_temp_path {use};" for use in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    process = "daemon off; master_process off; pid nginx.pid; error_log stderr warn; events {}"
    Path("nginx.conf").write_text(f"{process} http {{ access_log off; {paths}\n{configuration} }}")
    spawn(cluster, [TOOLS / "nginx", "-e", "stderr", "-p", Path.cwd(), "-c", "nginx.conf"])


def start_balancer(cluster: Cluster, variant: str) -> None:
    program = variant.split("-")[0]
    page = (ROOT / "docs/operating/balancers.md").read_text()
    configuration = page.split(f"```{program}\n")[1].split("```")[0].replace("/etc/ringd", str(Path.cwd()))
    for pattern, replacement in VARIANTS.get(variant, {}).items():
        configuration, count = re.subn(pattern, replacement, configuration)
        assert count, f"the manual lacks {pattern}"
    if program == "nginx":
        start_nginx(cluster, configuration)
    else:
        start_haproxy(cluster, configuration, [])


def pool_peer_connections(cluster: Cluster) -> None:
    member = cluster.sick
    member.peer_port += 1
    start_haproxy(cluster, POOLING.format(host=member.peer_host, port=member.peer_port), member.launcher)
