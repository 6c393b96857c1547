"""Runs the programs of docs/clients.md against real nodes. run.sh installs what they need."""

import json
import os
import re
import shutil
import signal
import subprocess
import unittest
from pathlib import Path
from unittest import mock

from cluster import Program, start_cluster
from faults import Faults
from proxy import Proxy, Redirector

EXAMPLES = Path(os.environ["EXAMPLES"])
DOCUMENT = Path(__file__).parents[2] / "docs/clients.md"
ROUNDS = range(1, 21)


class Examples:
    """The tests of both languages, whose programs print the same."""

    def setUp(self):
        self.nodes = start_cluster(self)
        self.leader, self.follower, _ = self.nodes

    def start(self, name, nodes=None):
        return Program(self, self.command(name), self.directory, nodes or self.nodes)

    def run_and_kill_the_leader(self, name):
        """Kills the leader, which the program talks to, after its first line. Returns all lines."""
        program = self.start(name)
        program.until("the first line", program.lines)

        self.leader.kill()
        self.assertLess(len(program.lines()), len(ROUNDS), "the leader was killed too late")
        return program.finish()

    def shell(self, command):
        """Runs `command` among the examples, and returns its output."""
        done = subprocess.run(
            command,
            shell=True,
            cwd=self.directory,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=300,
        )
        self.assertEqual(done.returncode, 0, done.stdout)
        return done.stdout

    def test_a_generated_client_puts_gets_transacts_and_locks(self):
        shutil.rmtree(self.directory / self.generated, ignore_errors=True)
        [command] = re.findall(f"^{self.generator} .*", DOCUMENT.read_text(), re.MULTILINE)
        report = self.shell(command.replace("http://127.0.0.1:9000", self.leader.url))

        expected = ["get 41", "error not_found", "transact 42", "lock same", "release success"]
        self.assertEqual(self.start("generated").finish(), expected)
        self.check_generated(report)

    def test_the_methods_of_the_client(self):
        self.start("api").finish()

    def test_reads_and_writes_fail_over(self):
        self.leader.process.send_signal(signal.SIGSTOP)
        self.assertEqual(self.start("hello").finish(), ["hello"])

    def test_a_url_can_have_a_path_prefix(self):
        proxy = Proxy(self, self.leader, prefix="/axon")
        self.assertEqual(self.start("hello", [proxy]).finish(), ["hello"])

        program = self.start("live_config", [proxy])
        program.until("the view is loaded", program.lines)

    def test_its_own_idempotency_keys_are_retry_keys(self):
        proxy = Proxy(self, self.leader)
        self.start("hello", [proxy]).finish()
        self.assertIn(b"idempotency-key: axon-retry-", b"".join(proxy.traffic).lower())

    def test_a_redirect_is_not_followed(self):
        self.leader.put("config/a", "existing")
        elsewhere = Proxy(self, self.leader)
        watch = self.start("watch", [Redirector(self, elsewhere), self.leader])

        watch.until("the existing key", watch.lines)
        self.assertEqual(elsewhere.traffic, [])

    def test_an_unusable_token_is_named_but_not_quoted(self):
        for token in ["first-secret\nsecond-secret", "\u200bfirst-secret"]:
            with mock.patch.dict(os.environ, AXON_TOKEN=token):
                error = self.start("hello").fail()
            self.assertIn("the token must be", error)
            self.assertNotIn("first-secret", error)

    def test_a_deposed_leader_campaigns_again(self):
        program = self.start("election")
        program.until("the program leads", program.lines)

        leader = json.loads(self.leader.call("GET", "/v1/elections/scheduler"))["leader"]
        self.assertEqual(leader["value"], f"worker-{program.process.pid}")

        self.leader.call("DELETE", f"/v1/elections/scheduler?token={leader['token']}")
        program.until("the program leads again", lambda: program.lines().count("leading") == 2)

    def test_a_waiter_is_not_woken_by_every_change_of_holder(self):
        headers = {"Content-Type": "application/json"}
        request = b'{"ttl":600,"for_lock":true}'
        grants = [self.leader.call("POST", "/v1/leases", request, headers) for _ in range(32)]
        leases = [json.loads(grant)["id"] for grant in grants]

        # Lock keys can have a suffix, as they do in the Rust client.
        for number, lease in enumerate(leases):
            self.leader.call("PUT", f"/v1/kv/scheduler/{lease}-{number:016x}?lease={lease}", b"")

        proxy = Proxy(self, self.leader)
        program = self.start("election", [proxy])

        def queue_reads():
            return sum(b'"token"' in data for data in proxy.traffic)

        program.until("the program waits", queue_reads)
        for lease in leases:
            self.assertEqual(program.lines(), [])
            self.leader.call("DELETE", f"/v1/leases/{lease}")

        program.until("the program leads", program.lines)
        self.assertLess(queue_reads(), 10)

    def test_live_configuration_follows_a_setting(self):
        program = self.start("live_config")
        program.until("the default", program.lines)

        self.leader.put("config/level", "debug")
        program.until("the change", lambda: program.lines() == ["level info", "level debug"])

    def test_each_transfer_is_applied_whole_and_once(self):
        lines = self.run_and_kill_the_leader("transaction")
        self.assertEqual(lines, [f"ann {100 - 5 * number} bob {5 * number}" for number in ROUNDS])

    def test_each_order_is_counted_once(self):
        lines = self.run_and_kill_the_leader("exactly_once")
        self.assertEqual(lines, [f"sold {number}" for number in ROUNDS])

        self.assertEqual(self.start("exactly_once").finish(), lines)
        self.assertEqual(self.follower.get("sold"), "20")

    def test_a_lock_outlasts_the_leader(self):
        lines = self.run_and_kill_the_leader("fenced_lock")
        self.assertEqual(lines, [f"page {number}" for number in ROUNDS])
        self.assertEqual(self.follower.get("report"), "page 20")

    def test_a_watch_misses_and_repeats_nothing(self):
        self.leader.put("config/a", "existing")
        watch = self.start("watch")
        watch.until("the existing key", watch.lines)

        self.leader.process.send_signal(signal.SIGSTOP)
        for number in ROUNDS:
            self.follower.put("config/a", str(number))

        expected = [f"config/a {value}" for value in ["existing", *ROUNDS]]
        watch.until("the last change", lambda: expected[-1] in watch.lines())
        self.assertEqual(watch.lines(), expected)


class Python(Examples, Faults, unittest.TestCase):
    directory = EXAMPLES / "python"
    generator = "openapi-python-client generate"
    generated = "axon_client"

    def command(self, name):
        # The faults are aimed at the first node, so the client must keep the order.
        keep_order = "import random; random.sample = lambda items, _: items"
        run = f"import runpy; runpy.run_path('{name}.py', run_name='__main__')"
        return ["python3", "-u", "-c", f"{keep_order}; {run}"]

    def check_generated(self, report):
        # The generator omits what it cannot parse, and succeeds. It does not support NDJSON.
        omitted = re.findall(
            r"^(?:WARNING parsing|Unable to \w+ schema) (\S+ ?\S*)", report, re.MULTILINE
        )
        self.assertEqual(omitted, ["POST /v1/batch", "POST /v1/import"], report)

    def test_calls_share_a_connection(self):
        proxy = Proxy(self, self.leader)
        self.assertEqual(self.start("hello", [proxy]).finish(), ["hello"])

        # On a busy machine, a slow call probes its node, which takes another connection.
        probes = sum(data.startswith(b"GET /livez") for data in proxy.traffic)
        self.assertLessEqual(proxy.connections, 1 + probes)

    def test_the_types_are_correct(self):
        self.shell("mypy --strict --python-version 3.10 --exclude 'generated|axon_client' .")


class TypeScript(Examples, Faults, unittest.TestCase):
    directory = EXAMPLES / "typescript"
    generator = "npx @hey-api/openapi-ts"
    generated = "axon-client"

    def command(self, name):
        # Unlike `npx tsx`, this is a single process, which a signal ends.
        # The faults are aimed at the first node, so the client must keep the order.
        keep_order = "data:text/javascript,Math.random=()=>0"
        return ["node", "--import", "tsx", "--import", keep_order, f"{name}.ts"]

    def check_generated(self, _report):
        self.shell("npx tsc")


if __name__ == "__main__":
    unittest.main()
