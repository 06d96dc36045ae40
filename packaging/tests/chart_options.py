"""Wrong values; one node that grows; users in a database; edges; a peer site; backups; and the ServiceMonitor."""

import base64
import json
import sqlite3
import urllib.request
from pathlib import Path

from clients import ADA, PASSWORD, any_certificate, deliver, subjects
from commands import attempt, eventually, output
from containers import Network
from control_plane import NAMESPACE, Object
from operator_shell import Operator

CHART = "packaging/helm/roost"
REQUIRED = "image.repository=roost,users.secret=users"
WRONG_VALUES = {
    "image.repository=": "image.repository is required",
    "users.secret=": "users.secret or users.database",
    "replicas=2": "two nodes stop",
    "replica=5": "replica",
    "protocols={imap,smtp}": "protocols",
    "protocols={submission}": "config.relay.to",
    "mail.accessMode=ReadWriteOnce": "ReadWriteMany",
    "mail.size=100": "size",
    "config.cluster.site=b": "the chart sets this key",
    "peerSites[0].name=b,peerSites[0].slot=0,peerSites[0].peers={b:7001}": "needs a name and a slot other",
    "config.quota.storag=1G": "check-config",
}
# The health check warns unless both sites have it.
FILTER: Object = {
    "files": {"refuse.sieve": 'if header :is "subject" "unwanted" { discard; stop; }'},
    "config": {"sieve": {"before": ["refuse.sieve"]}},
}
SERVICE_MONITORS: Object = {
    "apiVersion": "apiextensions.k8s.io/v1",
    "kind": "CustomResourceDefinition",
    "metadata": {"name": "servicemonitors.monitoring.coreos.com"},
    "spec": {
        "group": "monitoring.coreos.com",
        "scope": "Namespaced",
        "names": {"plural": "servicemonitors", "kind": "ServiceMonitor"},
        "versions": [
            {
                "name": "v1",
                "served": True,
                "storage": True,
                "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}},
            }
        ],
    },
}


def run(work: Path, network: Network) -> None:
    operator = Operator(work, network)
    kubelet = operator.kubelet
    refuse_wrong_values(operator)
    assert "did you mean storage" in next(work.glob("wrong-*.log")).read_text()

    prepare(operator)
    site_a: Object = {
        "replicas": 1,
        "users": {"secret": "users"},
        "mail": {"existingClaim": "mail"},
        "resources": {"limits": {"memory": "1Gi"}},
        "edges": {"replicas": 2},
        "backup": {"existingClaim": "backups", "every": "5s"},
        "serviceMonitor": {"enabled": True},
        **FILTER,
    }
    install(operator, "roost-a", site_a)
    operator.wait_until_well("roost-a", 1)
    eventually("clients go to the edges", lambda: operator.behind("roost-a") == ["roost-a-edge-0", "roost-a-edge-1"])
    for subject in ["unwanted", "first"]:
        deliver(kubelet.route("roost-a-lmtp", 24), ADA, subject)
    assert subjects(kubelet.route("roost-a", 993), ADA) == ["first"]

    assert 'account_memory = "256M"' in operator.in_pod("roost-a-0", "roost", "config", "show")
    eventually("a backup", lambda: ADA in operator.in_pod("roost-a-0", "roost", "backup", "list"))
    scrape(operator, "roost-a", targets=3)

    # Site b has its users in a database, another CA, and the uid that OpenShift might give it.
    operator.run("kubectl create secret generic ca-of-a --from-literal ca.crt=\"$(kubectl get secret roost-a-ca -o 'jsonpath={.data.tls\\.crt}' | base64 -d)\"")
    site_b: Object = {
        "replicas": 1,
        "site": {"name": "b", "slot": 1},
        "mail": {"accessMode": "ReadWriteOnce"},
        "podSecurityContext": {"runAsUser": 1000650000, "runAsGroup": 0, "fsGroup": 1000650000},
        "ca": {"existingSecret": "ca-of-b"},
        "secrets": ["database"],
        "users": {"database": database()},
        "peerSites": [peer("a", 0)],
        **FILTER,
    }
    install(operator, "roost-b", site_b, "--wait=hookOnly")
    install(operator, "roost-a", site_a | {"replicas": 3, "peerSites": [peer("b", 1)]})
    operator.wait_until_well("roost-a", 3)
    operator.wait_until_well("roost-b", 1)

    operator.run("kubectl rollout status statefulset/roost-a-edge")
    deliver(kubelet.route("roost-b-lmtp", 24), ADA, "second")
    for service in ["roost-a", "roost-b"]:
        eventually("both sites have both", lambda: subjects(kubelet.route(service, 993), ADA) == ["first", "second"])

    operator.run("helm uninstall roost-b")
    operator.run("kubectl get pvc roost-b-mail state-roost-b-0")


def refuse_wrong_values(operator: Operator) -> None:
    for values, cause in WRONG_VALUES.items():
        ran = attempt("helm", "install", "wrong", CHART, "--set", f"{REQUIRED},{values}", cwd=operator.directory)
        assert ran.returncode != 0 and cause in ran.stderr, f"{values}: {ran.stderr}"


def prepare(operator: Operator) -> None:
    with sqlite3.connect(operator.directory / "users.db") as users:
        users.execute("CREATE TABLE users (email, password)")
        users.execute("INSERT INTO users VALUES (?, ?)", (ADA, f"{{PLAIN}}{PASSWORD}"))

    operator.run("""
        kubectl create secret generic users --from-file users
        kubectl create secret generic database --from-file users.db --from-literal url=sqlite:/secrets/database/users.db
        openssl ecparam -name prime256v1 -genkey -noout -out ca.key
        openssl req -x509 -new -key ca.key -subj /DC=org/DC=example -out ca.crt
        kubectl create secret generic ca-of-b --from-file ca.crt --from-file tls.crt=ca.crt --from-file tls.key=ca.key
    """)

    output("kubectl", "create", "--filename=-", given=json.dumps(SERVICE_MONITORS))
    for name in ["mail", "backups"]:
        spec = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}
        operator.kubelet.api.request("POST", "persistentvolumeclaims", {"metadata": {"name": name}, "spec": spec})


def database() -> Object:
    return {
        "driver": "sql",
        "url": "file:/secrets/database/url",
        "password_query": "SELECT email AS user, password FROM users WHERE email = '%u'",
        "user_query": "SELECT email AS user FROM users WHERE email = '%u'",
        "iterate_query": "SELECT email AS user FROM users",
    }


def peer(name: str, slot: int) -> Object:
    return {"name": name, "slot": slot, "peers": [f"roost-{name}-peer.{NAMESPACE}.svc:7001"], "caSecret": f"ca-of-{name}"}


def install(operator: Operator, release: str, values: Object, wait: str = "--wait") -> None:
    given = {"image": {"repository": "roost"}, "peerService": {"type": "ClusterIP"}} | values
    words = ["helm", "upgrade", "--install", release, CHART, "--values=-", wait, "--timeout=10m"]
    output(*words, cwd=operator.directory, given=json.dumps(given))


def scrape(operator: Operator, name: str, targets: int) -> None:
    """Does what Prometheus would do with the ServiceMonitor."""
    objects = operator.kubelet.objects
    monitor = json.loads(operator.run(f"kubectl get servicemonitor {name} -o json"))["spec"]
    endpoint = monitor["endpoints"][0]
    secret = endpoint["authorization"]["credentials"]
    token = base64.b64decode(objects["secrets"][secret["name"]]["data"][secret["key"]]).decode()

    for service in objects["services"].values():
        if monitor["selector"]["matchLabels"].items() <= service["metadata"]["labels"].items():
            port = next(entry["port"] for entry in service["spec"]["ports"] if entry["name"] == endpoint["port"])
            for pod in operator.kubelet.endpoints(service):
                url = f"{endpoint['scheme']}://{pod['status']['podIP']}:{port}/metrics"
                request = urllib.request.Request(url, headers={"Authorization": f"Bearer {token}"})
                handlers = [urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=any_certificate())]
                assert urllib.request.build_opener(*handlers).open(request).read().endswith(b"# EOF\n")
                targets -= 1
    assert targets == 0
