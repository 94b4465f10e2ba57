"""The life of a release with the chart's defaults, under the load of etcd's Go client."""

import json
import re
import unittest

from node import Node, Pod
from release import Release
from tools import CommandFailed, wait_until

MEMBERS_MAX = 5


def start_load(release: Release, value_bytes: int = 256) -> Pod:
    endpoints = ",".join(f"https://{release.host(ordinal)}:2379" for ordinal in range(MEMBERS_MAX))
    password = release.node.secret(release.name)["etcd-root-password"]
    command = ["steady-client", f"--endpoints={endpoints}", f"--user=root:{password}", "--rate=20"]
    command.append(f"--value-bytes={value_bytes}")
    container = {"command": command, "env": [{"name": "SSL_CERT_FILE", "value": "/etc/ringd/client/ca.crt"}]}
    container["volumeMounts"] = [{"name": "client", "mountPath": "/etc/ringd/client"}]
    volumes = release.stateful_set["template"]["spec"]["volumes"]
    spec = {"containers": [container], "volumes": [each for each in volumes if each["name"] == "client"]}
    load = Pod(release.node, "load", spec)
    wait_until("the load runs", lambda: "ready" in load.log())
    return load


def applied_puts(pod: Pod) -> int:
    return json.loads(pod.ringctl("get", "/steady", "-wjson"))["kvs"][0]["version"]


class Lifecycle(unittest.TestCase):
    def test_no_call_fails_until_a_majority_of_the_volumes_is_lost(self) -> None:
        with Node() as node:
            release = Release(node)
            release.apply(replicaCount=1)
            with self.assertRaisesRegex(CommandFailed, "user name is empty"):
                release.get_as_nobody("key")
            load = start_load(release)
            self.scale_upgrade_and_lose_one_volume(release)
            load.wait()
            result = json.loads(load.log().splitlines()[-1])
            print(result, flush=True)
            self.assertEqual((result["failed_puts"], result["failed_gets"]), (0, 0), result)
            self.assertEqual([applied_puts(release[ordinal]) for ordinal in range(3)], 3 * [result["puts"]])
            self.lose_two_volumes_and_recover(release)
            self.assertEqual([applied_puts(release[ordinal]) for ordinal in range(3)], 3 * [result["puts"]])

    def scale_upgrade_and_lose_one_volume(self, release: Release) -> None:
        first_member = release.voters()["ringd-0"]
        for count in (3, MEMBERS_MAX, 3):
            release.apply(replicaCount=count)
            self.assertEqual(release.voters()["ringd-0"], first_member)
        voters, address = release.voters(), release[0].address
        release.apply(image={"tag": "next"})
        self.assertNotEqual(release[0].address, address)
        self.assertEqual(release.voters(), voters)
        release.lose_volumes(0)
        release.await_ready()
        self.assertEqual(voters.items() - release.voters().items(), {("ringd-0", first_member)})

    def lose_two_volumes_and_recover(self, release: Release) -> None:
        release.lose_volumes(0, 1)
        pods = [release[ordinal] for ordinal in range(3)]
        wait_until("all name the remedy", lambda: all("ringctl recover" in pod.get("/readyz")[1] for pod in pods))
        for pod in pods:
            pod.await_probes("startupProbe", "livenessProbe")
            self.assertFalse(pod.passes("readinessProbe"))
        command = re.search(r"ringctl recover --data-dir[ =][\w/]+", pods[2].get("/readyz")[1])[0]
        pods[2].execute(*command.split())
        release.await_ready()
        release.voters()
