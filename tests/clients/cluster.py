"""Three nodes on loopback, and the programs that use them."""

import json
import os
import random
import socket
import subprocess
import tempfile
import time
from pathlib import Path
from urllib.request import Request, urlopen

WAIT_SECONDS_MAX = 90
# The TTL of the locks in the fault tests, in seconds.
TTL = 10


def until(what, probe):
    """Polls `probe` until it returns a true value. A failed request means "not yet"."""
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    while time.monotonic() < deadline:
        try:
            if found := probe():
                return found
        except OSError:
            pass
        time.sleep(0.05)
    raise AssertionError(f"not within {WAIT_SECONDS_MAX} s: {what}")


def free_ports(count):
    """Returns the first of `count` free ports, below those that the kernel gives to clients."""
    first = random.randrange(10_000, 20_000)
    for port in range(first, first + count):
        socket.create_server(("127.0.0.1", port)).close()
    return first


class Node:
    def __init__(self, directory, port, members):
        self.port = port
        self.url = f"http://127.0.0.1:{port}"
        self.process = None
        self.command = [
            os.environ["AXON_SERVER_BIN"],
            f"--name=node{port}",
            f"--data-dir={directory}/{port}",
            f"--listen=127.0.0.1:{port}",
            f"--members={members}",
            "--log=error",
        ]

    def start(self):
        self.process = subprocess.Popen(self.command)

    def kill(self):
        self.process.kill()
        self.process.wait()

    def call(self, method, path, body=None, headers=None):
        with urlopen(
            Request(self.url + path, body, headers or {}, method=method), timeout=10
        ) as answer:
            return answer.read().decode()

    def put(self, key, value):
        """Stores a value once, however many attempts that takes."""
        once = {"Idempotency-Key": f"{key}={value}"}
        until(f"{key} is stored", lambda: self.call("PUT", f"/v1/kv/{key}", value.encode(), once))

    def get(self, key):
        return until(f"{key} is read", lambda: self.call("GET", f"/v1/kv/{key}"))

    def has_three_voters(self):
        status = json.loads(self.call("GET", "/v1/status"))
        return len(status["voters"]) == 3 and not status["joint"]

    def is_leader(self):
        endpoints = json.loads(self.call("GET", "/v1/endpoints"))
        return endpoints["leader"] == endpoints["address"]


def start_cluster(test):
    """Returns three voters, the leader first. They are killed at the end of `test`."""
    directory = tempfile.TemporaryDirectory()
    test.addCleanup(directory.cleanup)

    # A node's port for its peers follows that of its API.
    first = until("six ports are free", lambda: free_ports(6))
    ports = [first, first + 2, first + 4]
    members = ",".join(f"127.0.0.1:{port + 1}" for port in ports)

    nodes = [Node(directory.name, port, members) for port in ports]
    for node in nodes:
        node.start()
        test.addCleanup(node.kill)
    create = [os.environ["AXON_SERVER_BIN"], "create-cluster", f"--members={members}", "--wait=1m"]
    subprocess.run(create, check=True, stdout=subprocess.DEVNULL)
    for node in nodes:
        until("three nodes vote", node.has_three_voters)

    leader = until("a node leads", lambda: next(filter(Node.is_leader, nodes), None))
    return [leader, *(node for node in nodes if node is not leader)]


class Program:
    """A running example, which tries `nodes` in their order. It is killed at the end of `test`."""

    def __init__(self, test, command, directory, nodes):
        logs = tempfile.TemporaryDirectory()
        test.addCleanup(logs.cleanup)
        self.stdout = Path(logs.name, "stdout")
        self.stderr = Path(logs.name, "stderr")

        endpoints = ",".join(node.url for node in nodes)
        environment = {**os.environ, "AXON_ENDPOINTS": endpoints, "TTL": str(TTL)}
        with self.stdout.open("w") as stdout, self.stderr.open("w") as stderr:
            self.process = subprocess.Popen(
                command, cwd=directory, env=environment, stdout=stdout, stderr=stderr
            )
        test.addCleanup(self.process.wait)
        test.addCleanup(self.process.kill)

    def lines(self):
        """Returns the complete lines that the program has printed."""
        return self.stdout.read_text().split("\n")[:-1]

    def until(self, what, condition):
        """Waits for `condition`, and fails if the program has ended."""

        def probe():
            assert self.process.poll() is None, f"the program has ended:\n{self.stderr.read_text()}"
            return condition()

        until(what, probe)

    def finish(self):
        """Waits until the program has succeeded, and returns its lines."""
        assert self.process.wait(WAIT_SECONDS_MAX) == 0, self.stderr.read_text()
        return self.lines()

    def fail(self):
        """Waits until the program has failed, and returns its error output."""
        assert self.process.wait(WAIT_SECONDS_MAX) != 0, self.stdout.read_text()
        return self.stderr.read_text()
