"""Four hosts on a bridge, each a network namespace with its own sshd. As a program, it runs the benchmark on them.

It works only inside the namespaces of tests/hosts/run, where it mounts its own /run and /etc/passwd. So the machine's
accounts and its ~/.ssh are neither used nor changed, and no address leads anywhere else.
"""

import functools
import os
import shutil
import socket
import subprocess
import sys
import unittest
from pathlib import Path

from harness.machine import ROOT, TARGET
from harness.process import output_of, until

SSHD = TARGET / "sshd"
# The work directory is mounted here, because the hosts' user may not be allowed into the checkout.
LAB = Path("/run/lab")
USER, USER_ID = "bench", 64_001
ADDRESSES = {"a": "192.0.2.1", "b": "192.0.2.2", "c": "192.0.2.3", "d": "192.0.2.4"}
# Each host has it in its home directory. No shell must ever see this name.
DIRECTORY = """a disk's "$(data)", here"""
SSH_CONFIG = f"""
Host a b c d
    User {USER}
# Nothing answers at this address.
Host nowhere
    HostName 192.0.2.99
Host password
    HostName {ADDRESSES["a"]}
    User {USER}
    PubkeyAuthentication no
Host unknown-key
    HostName {ADDRESSES["a"]}
    UserKnownHostsFile /dev/null
# An alias for interactive use.
Host a
    RequestTTY force
    RemoteCommand false
""" + "".join(f"Host {name}\n    HostName {address}\n" for name, address in ADDRESSES.items())
SSHD_CONFIG = f"""
HostKey {LAB}/host_key
AuthorizedKeysFile {LAB}/authorized_keys
PidFile none
StrictModes no
PasswordAuthentication yes
# A member that inherited this would write outside its directory.
SetEnv ETCD_WAL_DIR={LAB}/forbidden
"""


def ip(*commands: str, host: str | None = None) -> None:
    namespace = ("-netns", host) if host else ()
    subprocess.run(["ip", *namespace, "-batch", "-"], input="\n".join(commands), text=True, check=True)


def home(host: str) -> Path:
    return LAB / "homes" / host


def create_accounts() -> None:
    accounts = (
        f"root:*:0:0::{LAB}/root:/bin/sh",
        "sshd:*:64000:64000::/run/sshd:/usr/sbin/nologin",
        f"{USER}:*:{USER_ID}:{USER_ID}::{LAB}/home:/bin/bash",
    )
    (LAB / "passwd").write_text("\n".join(accounts) + "\n")
    output_of("mount", "--bind", LAB / "passwd", "/etc/passwd")
    for directory in ("root/.ssh", "home", "/run/sshd"):
        (LAB / directory).mkdir(parents=True)
    for key in ("host_key", "root/.ssh/id_ed25519"):
        output_of("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", LAB / key)
    shutil.copy(LAB / "root/.ssh/id_ed25519.pub", LAB / "authorized_keys")
    (LAB / "root/.ssh/known_hosts").write_text(f"* {(LAB / 'host_key.pub').read_text()}")
    (LAB / "root/.ssh/config").write_text(SSH_CONFIG)
    # From OpenSSH 9.8 on, sshd consists of several programs.
    parts = {"SshdSessionPath": SSHD / "sshd-session", "SshdAuthPath": SSHD / "sshd-auth"}
    paths = "".join(f'{option} "{path}"\n' for option, path in parts.items() if path.exists())
    (LAB / "sshd_config").write_text(SSHD_CONFIG + paths)


def start_host(name: str, address: str) -> int:
    """Returns the process ID of its sshd."""
    ip(f"netns add {name}", f"link add name to-{name} up master lab type veth peer name eth0 netns {name}")
    ip("link set lo up", "link set eth0 up", f"address add {address}/24 dev eth0", host=name)
    (home(name) / DIRECTORY).mkdir(parents=True)
    os.chown(home(name) / DIRECTORY, USER_ID, USER_ID)
    (home(name) / ".bashrc").write_text("printf 'A login script prints this, without a line break.'\n")
    # `ip netns exec` has its own mounts, so every host sees another home directory.
    script = f'mount --bind {home(name)} {LAB}/home && exec "$0" -D -f {LAB}/sshd_config -E {LAB}/sshd-{name}.log'
    environment = {"PATH": os.environ["PATH"], "LD_LIBRARY_PATH": str(SSHD / "lib")}
    command = ["setsid", "ip", "netns", "exec", name, "sh", "-c", script, str(SSHD / "sshd")]
    process = os.posix_spawnp(command[0], command, environment)
    until(
        f"sshd answers on {name}",
        lambda: socket.create_connection((address, 22), 1).close() or True,
        seconds=30,
        poll=0.02,
    )
    return process


@functools.cache
def start() -> dict[str, int]:
    """Returns the process ID of each host's sshd."""
    if "RINGD_ISOLATED" not in os.environ:
        raise unittest.SkipTest("needs root, and tests/hosts/run")
    if not (SSHD / "sshd").exists() or not shutil.which("ssh"):
        raise unittest.SkipTest("needs ssh, and scripts/setup-tests sshd")
    os.umask(0o022)
    os.environ.pop("SSH_AUTH_SOCK", None)
    output_of("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", "/run")
    LAB.mkdir()
    output_of("mount", "--bind", os.environ["RINGD_HOSTS_WORK"], LAB)
    LAB.chmod(0o755)
    create_accounts()
    ip("link set lo up", "link add name lab up type bridge", "address add 192.0.2.254/24 dev lab")
    return {name: start_host(name, address) for name, address in ADDRESSES.items()}


def bench_command(*options: object) -> list[str]:
    """Of a repeated option, the last counts. The second member is named without an alias."""
    hosts = ("--members", f"a,{USER}@{ADDRESSES['b']},c", "--clients", "d", "--directory", f"~/{DIRECTORY}")
    return [str(word) for word in (ROOT / "scripts/bench", "hosts", *hosts, *options)]


def processes() -> dict[int, str]:
    """The names of the living processes of the hosts' user."""
    found = {}
    for directory in Path("/proc").glob("[0-9]*"):
        try:
            status = dict(
                line.split(":\t", 1) for line in (directory / "status").read_text().splitlines() if ":\t" in line
            )
        except OSError:
            continue
        if status["Uid"].split()[0] == str(USER_ID) and not status["State"].startswith("Z"):
            found[int(directory.name)] = status["Name"]
    return found


if __name__ == "__main__":
    try:
        start()
    except unittest.SkipTest as lack:
        sys.exit(f"tests/hosts/run: {lack}")
    # The peers cannot be downloaded from here.
    has_peers = any(word.startswith("--kine") for word in sys.argv)
    sys.exit(subprocess.run(bench_command(*sys.argv[1:], *([] if has_peers else ["--no-peers"]))).returncode)
