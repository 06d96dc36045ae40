"""Stands in for the scheduler, the kubelet, the cluster's DNS and its Services. The real controllers decide the rest."""

import base64
import http.client
import os
import random
import re
import threading
import time
import traceback
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path

from clients import Address, any_certificate
from containers import Container, Host, Mount, Network
from control_plane import NAMESPACE, ControlPlane, Object
from images import Image
from volumes import ProjectedVolume, writable_directory

SYNC_SECONDS = 0.5
KINDS = ["pods", "secrets", "configmaps", "persistentvolumeclaims", "services"]
BYTES_PER_UNIT = {"Mi": 1 << 20, "Gi": 1 << 30}


def in_background(work: Callable[[], None]) -> None:
    """A failure ends the test."""

    def run() -> None:
        try:
            work()
        except BaseException:
            traceback.print_exc()
            os._exit(1)

    threading.Thread(target=run, daemon=True).start()


class Kubelet:
    def __init__(self, work: Path, network: Network) -> None:
        self.work = work
        self.network = network
        self.image = Image.load(work, "roost")
        self.api = ControlPlane(work)
        self.objects: dict[str, dict[str, Object]] = {kind: {} for kind in KINDS}
        # By uid.
        self.pods: dict[str, Pod] = {}
        # The servers that have ended without a signal, or with an error.
        self.crashes: list[str] = []
        in_background(self.synchronize)

    def synchronize(self) -> None:
        while True:
            self.objects = {kind: self.api.all(kind) for kind in KINDS}
            for name, claim in self.objects["persistentvolumeclaims"].items():
                if claim["status"]["phase"] != "Bound":
                    self.api.request("PATCH", f"persistentvolumeclaims/{name}/status", {"status": {"phase": "Bound"}})

            for described in self.objects["pods"].values():
                if described["metadata"]["uid"] not in self.pods:
                    pod = self.pods[described["metadata"]["uid"]] = Pod(self, described)
                    in_background(pod.run)

            self.network.set_names(self.names())
            time.sleep(SYNC_SECONDS)

    def endpoints(self, service: Object) -> list[Object]:
        def is_selected(pod: Object) -> bool:
            conditions = pod["status"].get("conditions", [])
            is_ready = any(entry["type"] == "Ready" and entry["status"] == "True" for entry in conditions)
            serves = is_ready and "deletionTimestamp" not in pod["metadata"]
            return (
                service["spec"]["selector"].items() <= pod["metadata"]["labels"].items()
                and "podIP" in pod["status"]
                and (serves or service["spec"].get("publishNotReadyAddresses", False))
            )

        return list(filter(is_selected, self.objects["pods"].values()))

    def names(self) -> dict[str, str]:
        """A Service's own name leads to one of its pods."""
        names = {}
        for name, service in self.objects["services"].items():
            for pod in self.endpoints(service):
                names[f"{name}.{NAMESPACE}.svc"] = pod["status"]["podIP"]
                if pod["spec"].get("subdomain") == name:
                    names[f"{pod['spec']['hostname']}.{name}.{NAMESPACE}.svc"] = pod["status"]["podIP"]
        return names

    def route(self, name: str, port: int) -> Address:
        """Where a Service sends a new connection."""
        service = self.objects["services"][name]
        pods = self.endpoints(service)
        if not pods:
            raise ConnectionRefusedError(f"{name} has no ready pod")

        pod = random.choice(pods)
        target = next(entry["targetPort"] for entry in service["spec"]["ports"] if entry["port"] == port)
        return pod["status"]["podIP"], port_named(pod["spec"]["containers"][0], target)

    def container(self, pod: str) -> Container | None:
        described = self.objects["pods"].get(pod)
        running = described and self.pods.get(described["metadata"]["uid"])
        return running.container if running and not running.is_deleted() else None


def port_named(container: Object, name: str) -> int:
    return int(next(port["containerPort"] for port in container["ports"] if port["name"] == name))


class Pod:
    def __init__(self, kubelet: Kubelet, described: Object) -> None:
        self.kubelet = kubelet
        self.name: str = described["metadata"]["name"]
        self.uid: str = described["metadata"]["uid"]
        self.spec: Object = described["spec"]
        self.directory: Path = kubelet.work / "pods" / self.uid
        self.group: int = self.spec["securityContext"]["fsGroup"]
        self.container: Container | None = None
        self.reported: Object = {}

        self.projected = {
            volume["name"]: ProjectedVolume(self.directory / volume["name"], volume, self.group)
            for volume in self.spec.get("volumes", [])
            if "secret" in volume or "configMap" in volume
        }

    def is_deleted(self) -> bool:
        described = self.kubelet.objects["pods"].get(self.name)
        return not described or described["metadata"]["uid"] != self.uid or "deletionTimestamp" in described["metadata"]

    def mount_volumes(self) -> dict[str, Path] | None:
        """Returns None while a claim or a Secret is missing."""
        objects = self.kubelet.objects
        paths = {}
        for volume in self.spec.get("volumes", []):
            name = volume["name"]
            if name in self.projected:
                if not self.projected[name].refresh(objects["secrets"], objects["configmaps"]):
                    return None
                paths[name] = self.projected[name].path
            elif "emptyDir" in volume:
                paths[name] = writable_directory(self.directory / name, self.group)
            else:
                claim = objects["persistentvolumeclaims"].get(volume["persistentVolumeClaim"]["claimName"])
                if not claim or "deletionTimestamp" in claim["metadata"]:
                    return None
                paths[name] = writable_directory(self.kubelet.work / "claims" / claim["metadata"]["uid"], self.group)
        return paths

    def run(self) -> None:
        while (volumes := self.mount_volumes()) is None:
            if self.is_deleted():
                return
            time.sleep(SYNC_SECONDS)

        binding = {"kind": "Binding", "metadata": {"name": self.name, "uid": self.uid}, "target": {"name": "test"}}
        if not self.kubelet.api.request("POST", f"pods/{self.name}/binding", binding):
            return

        host = self.kubelet.network.add_host(self.spec.get("hostname", self.name))
        for described in self.spec.get("initContainers", []):
            assert self.start(described, host, volumes).wait() == 0, f"{self.name}: {described['name']} has failed"

        described = self.spec["containers"][0]
        self.container = self.start(described, host, volumes)
        if self.spec["restartPolicy"] == "Never":
            self.report(host, "Succeeded" if self.container.wait() == 0 else "Failed", is_ready=False)
            while not self.is_deleted():
                time.sleep(SYNC_SECONDS)
        else:
            self.serve(described, self.container)

        self.kubelet.network.remove_host(host)
        self.kubelet.api.request("DELETE", f"pods/{self.name}", {"gracePeriodSeconds": 0, "preconditions": {"uid": self.uid}})

    def start(self, described: Object, host: Host, volumes: dict[str, Path]) -> Container:
        context = self.spec["securityContext"]
        user = f"{context['runAsUser']}:{context['runAsGroup']}"
        log = self.kubelet.work / f"{self.name}.log"
        container = Container(self.kubelet.image, self.kubelet.network, host, log, user, [self.group])

        for mount in described.get("volumeMounts", []):
            container.mounts.append(Mount(volumes[mount["name"]], mount["mountPath"], mount.get("readOnly", False)))
        if limit := described["resources"].get("limits", {}).get("memory"):
            container.mounts.append(Mount(self.control_group(described["name"], limit), "/sys/fs/cgroup", True))
        container.environment = {entry["name"]: self.value_of(entry) for entry in described.get("env", [])}

        container.start(described.get("command"), described.get("args"))
        return container

    def control_group(self, container: str, limit: str) -> Path:
        """The container can read its limit, but nothing enforces it."""
        number, unit = re.findall(r"\d+|\D+", limit)
        directory = self.directory / f"{container}.cgroup"
        directory.mkdir(parents=True)
        (directory / "memory.max").write_text(f"{int(number) * BYTES_PER_UNIT[unit]}\n")
        return directory

    def value_of(self, variable: Object) -> str:
        if "valueFrom" not in variable:
            return str(variable["value"])
        reference = variable["valueFrom"]["secretKeyRef"]
        return base64.b64decode(self.kubelet.objects["secrets"][reference["name"]]["data"][reference["key"]]).decode()

    def serve(self, described: Object, container: Container) -> None:
        """Runs the probes until the pod is deleted."""
        readiness = described.get("readinessProbe")
        is_ready = readiness is None
        failures = 0
        while not self.is_deleted() and container.exit_code() is None:
            self.report(container.host, "Running", is_ready)
            self.mount_volumes()
            if readiness:
                failures = 0 if probe(container.host, described, readiness) else failures + 1
                is_ready = failures == 0 or (is_ready and failures < readiness["failureThreshold"])
                assert failures > 0 or probe(container.host, described, described["livenessProbe"]), self.name
            time.sleep(readiness["periodSeconds"] if readiness else SYNC_SECONDS)

        if container.exit_code() is not None:
            self.kubelet.crashes.append(self.name)
        if "lifecycle" in described:
            container.execute(described["lifecycle"]["preStop"]["exec"]["command"])
        if container.stop(self.spec["terminationGracePeriodSeconds"]) != 0 and readiness:
            self.kubelet.crashes.append(self.name)

    def report(self, host: Host, phase: str, is_ready: bool) -> None:
        status: Object = {"phase": phase, "podIP": host.address, "podIPs": [{"ip": host.address}]}
        condition = {"type": "Ready", "status": str(is_ready)}
        if self.reported != status | condition:
            self.reported = status | condition
            condition["lastTransitionTime"] = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
            self.kubelet.api.request("PATCH", f"pods/{self.name}/status", {"status": status | {"conditions": [condition]}})


def probe(host: Host, container: Object, described: Object) -> bool:
    port = port_named(container, described["httpGet"]["port"])
    assert described["httpGet"]["scheme"] == "HTTPS"
    connection = http.client.HTTPSConnection(host.address, port, timeout=described["timeoutSeconds"], context=any_certificate())
    try:
        connection.request("GET", described["httpGet"]["path"])
        return connection.getresponse().status == 200
    except (OSError, http.client.HTTPException):
        return False
    finally:
        connection.close()
