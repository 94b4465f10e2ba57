"""Stands in for a kubelet: runs pod specs under runc, with their user, mounts, memory limit and seccomp profile."""

import base64
import contextlib
import http.client
import json
import os
import re
import subprocess
import tempfile
import traceback
import unittest
from pathlib import Path

from network import networks
from tools import ENVIRONMENT, RINGCTL, RINGD, ROOT, TARGET, WAIT_SECONDS, Json, need, run, secret_files, wait_until

# The image's user and variables, as in packaging/image.py.
IMAGE_USER = 999
IMAGE_VARIABLES = {"PATH": "/usr/bin", "ETCD_DATA_DIR": "/var/lib/ringd"}
PROGRAMS = {
    "ringd": RINGD,
    "ringctl": RINGCTL,
    "etcd": TARGET / "etcd-3.6/reference",
    "steady-client": TARGET / "tmp/steady-client",
}
LOG_TAIL_BYTES = 5000


def quantity(text: str) -> int:
    return int(text) if text.isdigit() else int(text[:-2]) << {"Mi": 20, "Gi": 30}[text[-2:]]


def expand(text: str, variables: dict[str, str]) -> str:
    return re.sub(r"\$\((\w+)\)", lambda found: variables[found[1]], text)


def bind(source: Path, destination: str, is_read_only: bool = True) -> Json:
    return {"source": str(source), "destination": destination, "options": ["bind", "ro" if is_read_only else "rw"]}


def seccomp_profile(context: Json) -> Json:
    """ringd's profile. Without io_uring it also stands in for the runtime's default, which allows more."""
    profile = json.loads((ROOT / "docs/seccomp-ringd.json").read_text())
    if context.get("seccompProfile", {}).get("type") != "Localhost":
        for rule in profile["syscalls"]:
            rule["names"] = [name for name in rule["names"] if not name.startswith("io_uring")]
    return profile


class Node:
    """The pods, volumes and API objects of one test. As a context manager, it prints the logs after a failure."""

    def __init__(self, ip_version: int = 4) -> None:
        need("runc")
        self.network = networks()[ip_version]
        self.directory = Path(tempfile.mkdtemp())
        self.objects: dict[str, Json] = {}
        self.pods: dict[str, Pod] = {}
        self.claims: dict[str, Path] = {}
        self.logs: list[Path] = []
        (self.directory / "resolv.conf").write_text(f"nameserver {self.network.gateway}\n")
        (self.directory / "hosts").write_text("127.0.0.1 localhost\n")
        self.image = [bind(self.directory / name, f"/etc/{name}") for name in ("resolv.conf", "hosts")]
        self.image += [bind(path, f"/usr/bin/{name}") for name, path in PROGRAMS.items() if path.exists()]
        self.image += [bind(Path(path).resolve(), path) for path in ("/lib", "/lib64") if Path(path).exists()]

    def __enter__(self) -> Node:
        return self

    def __exit__(self, kind: type | None, error: BaseException | None, _: object) -> None:
        if kind not in (None, unittest.SkipTest):
            # Before the logs, which may be too long to be shown whole.
            print("".join(traceback.format_exception(error)), flush=True)
            for log in self.logs:
                print(f"\n----- {log.parent.name}\n{log.read_text()[-LOG_TAIL_BYTES:]}", flush=True)
        for pod in list(self.pods.values()):
            pod.kill()

    def new_directory(self, name: str) -> Path:
        path = Path(tempfile.mkdtemp(prefix=f"{name}.", dir=self.directory))
        path.chmod(0o755)
        return path

    def provision(self, claim: str, size: str = "1Gi") -> Path:
        """Gives a claim an ext4 file system that belongs to root, unless it has one."""
        if claim not in self.claims:
            path = self.claims[claim] = self.new_directory(claim)
            run("mkfs.ext4", "-q", "-m0", f"{path}.ext4", f"{quantity(size) >> 10}k")
            run("mount", "-o", "loop", f"{path}.ext4", path)
        return self.claims[claim]

    def add_secret(self, name: str, files: dict[str, str]) -> None:
        data = {key: base64.b64encode(text.encode()).decode() for key, text in files.items()}
        self.objects[f"Secret/{name}"] = {"data": data}

    def secret(self, name: str) -> dict[str, str]:
        return secret_files(self.objects[f"Secret/{name}"])


class Pod:
    """A pod with one container. It is never restarted, so that a test notices every exit."""

    def __init__(self, node: Node, name: str, spec: Json, dns_name: str = "") -> None:
        self.node, self.name, self.spec = node, name, spec
        [self.container] = spec["containers"]
        self.namespace, self.address = node.network.attach()
        self.volumes = {volume["name"]: self._volume(volume) for volume in spec.get("volumes", [])}
        for container in spec.get("initContainers", []):
            self._start(container)
            self.wait()
        self._start(self.container)
        node.pods[name] = self
        if dns_name:
            node.network.names[dns_name] = self.address

    def log(self) -> str:
        return (self.bundle / "log").read_text()

    def execute(self, *command: str) -> str:
        return run("runc", "exec", self.bundle.name, *command)

    def ringctl(self, *arguments: str) -> str:
        return self.execute("ringctl", "--dial-timeout=30s", "--command-timeout=30s", *arguments)

    def get(self, path: str, port: str = "metrics") -> tuple[int, str]:
        """The status and body of an HTTP response, or 0 and the error."""
        assert self.process.poll() is None, f"{self.name} exited with {self.process.returncode}"
        [number] = (each["containerPort"] for each in self.container["ports"] if each["name"] == port)
        try:
            with contextlib.closing(http.client.HTTPConnection(self.address, number, timeout=30)) as connection:
                connection.request("GET", path)
                response = connection.getresponse()
                return response.status, response.read().decode()
        except OSError as error:
            return 0, str(error)

    def metric(self, series: str) -> float:
        """NaN if the series is absent."""
        found = re.search(rf"^{re.escape(series)} (\S+)$", self.get("/metrics")[1], re.MULTILINE)
        return float(found[1] if found else "nan")

    def passes(self, probe: str) -> bool:
        return self.get(**self.container[probe]["httpGet"])[0] == 200

    def await_probes(self, *probes: str) -> None:
        wait_until(f"{self.name} passes {probes}", lambda: all(map(self.passes, probes)))

    def wait(self) -> None:
        """Closes the container's input, and waits until it has succeeded."""
        self.process.communicate(timeout=WAIT_SECONDS)
        assert self.process.returncode == 0, f"{self.name} exited with {self.process.returncode}"

    def delete(self) -> None:
        """Stops the container, which must still be running."""
        run("runc", "kill", self.bundle.name, "TERM")
        self.wait()
        self.kill()

    def kill(self) -> None:
        run("runc", "delete", "--force", self.bundle.name)
        self.process.stdin.close()
        self.process.wait()
        self.node.network.detach(self.namespace, self.address)
        del self.node.pods[self.name]

    def _volume(self, volume: Json) -> Path:
        if "hostPath" in volume:
            return self.node.directory / volume["hostPath"]["path"].lstrip("/")
        if "persistentVolumeClaim" in volume:
            path = self.node.claims[volume["persistentVolumeClaim"]["claimName"]]
            if group := self.spec.get("securityContext", {}).get("fsGroup"):
                os.chown(path, 0, group)
                path.chmod(0o2775)
            return path
        path = self.node.new_directory(volume["name"])
        if "emptyDir" in volume:
            path.chmod(0o777)
            return path
        files = self.node.secret(volume["secret"]["secretName"])
        for item in volume["secret"].get("items") or [{"key": key, "path": key} for key in files]:
            if item["key"] in files or not volume["secret"].get("optional"):
                (path / item["path"]).write_text(files[item["key"]])
        return path

    def _variables(self, container: Json) -> dict[str, str]:
        variables: dict[str, str] = {}
        for source in container.get("envFrom", []):
            variables |= self.node.secret(source["secretRef"]["name"])
        for variable in container.get("env", []):
            match variable.get("valueFrom"):
                case {"fieldRef": {"fieldPath": field}}:
                    value = {"metadata.name": self.name, "status.hostIP": self.node.network.gateway}[field]
                case {"secretKeyRef": {"name": name, "key": key}}:
                    value = self.node.secret(name)[key]
                case {"configMapKeyRef": {"name": name, "key": key}}:
                    value = self.node.objects[f"ConfigMap/{name}"]["data"][key]
                case _:
                    value = expand(variable["value"], variables)
            variables[variable["name"]] = value
        return variables

    def _runc_config(self, container: Json) -> Json:
        variables = self._variables(container)
        context = self.spec.get("securityContext", {}) | container.get("securityContext", {})
        user = {"uid": context.get("runAsUser", IMAGE_USER), "gid": context.get("runAsGroup", IMAGE_USER)}
        memory = container.get("resources", {}).get("limits", {}).get("memory")
        mounts = [
            {"destination": path, "type": kind, "source": kind, "options": ["ro"] if path.startswith("/sys") else []}
            for path, kind in {"/proc": "proc", "/dev": "tmpfs", "/sys": "sysfs", "/sys/fs/cgroup": "cgroup"}.items()
        ]
        for mount in container.get("volumeMounts", []):
            mounts.append(bind(self.volumes[mount["name"]], mount["mountPath"], mount.get("readOnly", False)))
        return {
            "ociVersion": "1.0.2",
            "root": {"path": str(self.node.new_directory("root")), "readonly": True},
            "mounts": mounts + self.node.image,
            "process": {
                "args": [expand(word, variables) for word in container["command"] + container.get("args", [])],
                "env": [f"{name}={value}" for name, value in (IMAGE_VARIABLES | variables).items()],
                "user": user | {"additionalGids": [context.get("fsGroup", user["gid"])]},
                "cwd": "/",
                "capabilities": {},
                "noNewPrivileges": True,
            },
            "linux": {
                "namespaces": [{"type": "pid"}, {"type": "mount"}, {"type": "network", "path": str(self.namespace)}],
                "resources": {"memory": {"limit": quantity(memory)}} if memory else {},
                "seccomp": seccomp_profile(context),
            },
        }

    def _start(self, container: Json) -> None:
        self.bundle = self.node.new_directory(self.name)
        (self.bundle / "config.json").write_text(json.dumps(self._runc_config(container)))
        self.node.logs.append(self.bundle / "log")
        with (self.bundle / "log").open("w") as log:
            command = ["runc", "run", "--bundle", self.bundle, self.bundle.name]
            self.process = subprocess.Popen(command, env=ENVIRONMENT, stdin=subprocess.PIPE, stdout=log, stderr=log)
