#!/usr/bin/env python3
"""Takes the place of the scheduler and the kubelet; kubernetes.sh starts it in a test's directory.

It runs each pod in its image's files, with its arguments, user and mounts, at a new address. It
sends the probes, reports the status, restarts containers, and stops deleted pods gracefully.

| file | meaning |
|---|---|
| images/NAME, images/NAME.json | an image and its configuration; other images cannot be pulled |
| family | `ipv4` or `ipv6`, for new pods |
| down/POD, down/UID | written by a test: the containers of this pod crash |
| volumes/CLAIM | a persistent volume |
| pods/POD | its `log`, network namespace (`host`), command prefix (`exec`) and other volumes |
"""

import base64
import itertools
import json
import os
import shutil
import ssl
import subprocess
import threading
import time
import traceback
import urllib.error
import urllib.request
from pathlib import Path

NAMESPACE = "/api/v1/namespaces/default"
PERIOD = 0.5

# A kubelet does not verify the certificates of the pods that it probes.
HTTP = urllib.request.build_opener(
    urllib.request.ProxyHandler({}),
    urllib.request.HTTPSHandler(context=ssl._create_unverified_context()),
)
host_numbers = itertools.count(10)


def api(method, path, body=None):
    kind = "merge-patch+json" if method == "PATCH" else "json"
    request = urllib.request.Request(
        f"https://127.0.0.1:6443{NAMESPACE}/{path}",
        method=method,
        data=body and json.dumps(body).encode(),
        headers={"Authorization": "Bearer admin", "Content-Type": f"application/{kind}"},
    )
    with HTTP.open(request, timeout=60) as response:
        return json.load(response)


def shell_function(*arguments):
    """Returns the command that calls a function which kubernetes.sh has exported."""
    return ["bash", "-ec", '"$@"', "-", *arguments]


def image_root(container):
    return Path("images", container["image"].split("/")[-1].split(":")[0])


class Pod(threading.Thread):
    def __init__(self, pod):
        super().__init__(daemon=True)
        self.name = pod["metadata"]["name"]
        self.uid = pod["metadata"]["uid"]
        self.spec = pod["spec"]
        self.directory = Path("pods", self.name)
        self.deleted = threading.Event()
        self.host = None
        self.address = None
        self.process = None
        self.reported = None
        self.ready = None
        self.ready_since = None

    def run(self):
        try:
            self.bind()
            self.report("Pending")
            self.create_volumes()
            self.create_network()
            self.run_containers()
        except Exception:
            traceback.print_exc()

        self.deleted.wait()
        self.stop()

    def bind(self):
        binding = {"metadata": {"name": self.name}, "target": {"name": "node"}}
        api("POST", f"pods/{self.name}/binding", binding)

    def create_network(self):
        number = next(host_numbers)
        family = Path("family").read_text().strip()
        subprocess.run(shell_function("add_host", str(number), family), check=True)
        self.host = f"host{number}"
        (self.directory / "host").write_text(self.host)

        self.address = f"fd00::{number}" if family == "ipv6" else f"10.0.0.{number}"
        self.api_address = "fd00::254" if family == "ipv6" else "10.0.0.254"
        if "subdomain" in self.spec:
            short_name = f"{self.name}.{self.spec['subdomain']}"
            for name in short_name, f"{short_name}.default.svc.cluster.local":
                subprocess.run(shell_function("publish", name, self.address), check=True)

    def create_volumes(self):
        self.directory.mkdir(parents=True, exist_ok=True)
        group = self.spec.get("securityContext", {}).get("fsGroup", 65532)
        self.volumes = {}

        for volume in self.spec.get("volumes", []):
            if "persistentVolumeClaim" in volume:
                path = Path("volumes", volume["persistentVolumeClaim"]["claimName"])
            else:
                path = self.directory / volume["name"]
                shutil.rmtree(path, ignore_errors=True)
            path.mkdir(parents=True, exist_ok=True)
            os.chown(path, 0, group)
            path.chmod(0o2775)
            self.volumes[volume["name"]] = path

            projected = volume.get("projected", {"sources": [volume], "defaultMode": 0o644})
            for source in projected["sources"]:
                for name, content in self.files_of(source).items():
                    (path / name).write_bytes(content)
                    (path / name).chmod(projected["defaultMode"])

    def files_of(self, source):
        if "serviceAccountToken" in source:
            account = self.spec["serviceAccountName"]
            token = api("POST", f"serviceaccounts/{account}/token", {"spec": {}})["status"]["token"]
            return {"token": token.encode(), "namespace": b"default"}

        for kind, decode in ("secret", base64.b64decode), ("configMap", str.encode):
            if kind in source:
                data = api("GET", f"{kind.lower()}s/{source[kind]['name']}")["data"]
                items = source[kind].get("items") or [{"key": key, "path": key} for key in data]
                return {item["path"]: decode(data[item["key"]]) for item in items}
        return {}

    def run_containers(self):
        for container in self.spec.get("initContainers", []):
            if self.start_container(container).wait() != 0:
                return self.report("Failed")

        (container,) = self.spec["containers"]
        if not image_root(container).exists():
            return

        while not self.deleted.is_set():
            if not self.is_down():
                self.process = self.start_container(container)
                self.watch(container)
                if self.spec["restartPolicy"] == "Never" and not self.deleted.is_set():
                    return self.report("Succeeded" if self.process.returncode == 0 else "Failed")
            if not self.deleted.is_set():
                self.report("Running")
                self.deleted.wait(2)

    def is_down(self):
        return Path("down", self.name).exists() or Path("down", self.uid).exists()

    def start_container(self, container):
        root = image_root(container)
        image = json.loads(root.with_suffix(".json").read_text())

        variables = dict(variable.split("=", 1) for variable in image["Env"])
        variables.update(HOSTNAME=self.name)
        variables.update(KUBERNETES_SERVICE_HOST=self.api_address, KUBERNETES_SERVICE_PORT="6443")
        for variable in container.get("env", []):
            # The only `valueFrom` in use is the pod's name.
            variables[variable["name"]] = variable.get("value", self.name)

        security = self.spec.get("securityContext")
        user = f"{security['runAsUser']}:{security['runAsGroup']}" if security else image["User"]
        mounts = [f"{self.volumes[m['name']]}:{m['mountPath']}" for m in container["volumeMounts"]]
        environment = [f"{name}={value}" for name, value in variables.items()]
        self.enter = shell_function(
            "contain", self.host, str(root), user, " ".join(mounts), " ".join(environment)
        )
        (self.directory / "exec").write_text("\0".join(self.enter) + "\0")

        command = (container.get("command") or image["Entrypoint"]) + container.get("args", [])
        command = [word.replace("$(POD_NAME)", self.name) for word in command]
        with open(self.directory / "log", "a") as log:
            return subprocess.Popen(
                self.enter + command, stdout=log, stderr=log, start_new_session=True
            )

    def watch(self, container):
        """Probes a container until it ends or its pod is deleted."""
        started = False
        failures = 3
        while self.process.poll() is None and not self.deleted.wait(PERIOD):
            if self.is_down():
                self.kill()
                return

            # The liveness probe restarts nothing here, but a pod only starts if that probe works.
            probes = container.get("startupProbe"), container.get("livenessProbe")
            started = started or all(self.probe(container, probe) for probe in probes)
            passed = started and self.probe(container, container.get("readinessProbe"))
            failures = 0 if passed else failures + 1
            self.report("Running", started, ready=failures < 3)
            if passed:
                self.deleted.wait(PERIOD)

    def probe(self, container, probe):
        if probe is None:
            return True
        if "exec" in probe:
            return subprocess.run(self.enter + probe["exec"]["command"]).returncode == 0

        get = probe["httpGet"]
        ports = {port["name"]: port["containerPort"] for port in container.get("ports", [])}
        host = f"[{self.address}]" if ":" in self.address else self.address
        url = f"{get['scheme']}://{host}:{ports.get(get['port'], get['port'])}{get['path']}"
        try:
            HTTP.open(url, timeout=probe["timeoutSeconds"]).close()
            return True
        except OSError:
            return False

    def report(self, phase, started=False, ready=False):
        if self.reported == (phase, started, ready):
            return
        if ready != self.ready:
            self.ready = ready
            self.ready_since = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())

        container = {"name": self.spec["containers"][0]["name"], "started": started, "ready": ready}
        condition = {"type": "Ready", "status": str(ready), "lastTransitionTime": self.ready_since}
        status = {"phase": phase, "conditions": [condition], "containerStatuses": [container]}
        if self.address:
            status.update(podIP=self.address, podIPs=[{"ip": self.address}])
        api("PATCH", f"pods/{self.name}/status", {"metadata": {"uid": self.uid}, "status": status})
        self.reported = (phase, started, ready)
        print(time.strftime("%T"), self.name, phase, f"{started=} {ready=}", flush=True)

    def kill(self):
        try:
            os.killpg(self.process.pid, 9)
        except ProcessLookupError:
            pass
        self.process.wait()

    def stop(self):
        print(time.strftime("%T"), self.name, "deleted", flush=True)
        if self.process and self.process.poll() is None:
            hook = self.spec["containers"][0].get("lifecycle", {}).get("preStop", {})
            delay = hook.get("sleep", {}).get("seconds", 0)
            time.sleep(delay)

            self.process.terminate()
            try:
                self.process.wait(self.spec["terminationGracePeriodSeconds"] - delay)
            except subprocess.TimeoutExpired:
                pass
            self.kill()

        if self.host:
            subprocess.run(["ip", "link", "delete", self.host])
        try:
            options = {"gracePeriodSeconds": 0, "preconditions": {"uid": self.uid}}
            api("DELETE", f"pods/{self.name}", options)
        except urllib.error.HTTPError:
            pass  # The pod had finished, so the API server did not wait for the kubelet.


def main():
    pods = {}
    while True:
        listed = {pod["metadata"]["uid"]: pod for pod in api("GET", "pods")["items"]}
        for uid, pod in listed.items():
            if uid not in pods:
                pods[uid] = Pod(pod)
                pods[uid].start()

        for uid, pod in pods.items():
            if uid not in listed or "deletionTimestamp" in listed[uid]["metadata"]:
                pod.deleted.set()
        time.sleep(PERIOD)


main()
