"""Tests locks, elections and live configuration with a holder and a rival while nodes fail."""

import json
import signal

from cluster import TTL, until
from proxy import Proxy

QUEUES = ["lock", "election"]


def events(program, subject):
    return [event for event in map(json.loads, program.lines()) if event["subject"] == subject]


def states(program, subject):
    return [event["state"] for event in events(program, subject)]


def until_state(program, subject, state):
    program.until(f"{subject} is {state}", lambda: states(program, subject)[-1:] == [state])


def queues(node):
    """Returns the holder and the waiters of the lock and of the election."""
    return [json.loads(node.call("GET", f"/v1/locks/app/{name}")) for name in QUEUES]


class Faults:
    """The fault tests for both languages."""

    def start_contenders(self, holder_nodes):
        self.holder = self.start("contender", holder_nodes)
        for name in QUEUES:
            until_state(self.holder, name, "held")

        self.rival = self.start("contender")
        self.until_each_queue_has_a_waiter()

    def until_each_queue_has_a_waiter(self):
        until("a client waits", lambda: all(lock["queue"] for lock in queues(self.leader)))

    def check_outage(self, failed, number):
        """Changes the configuration, and waits until a lease that nobody renews has expired."""
        survivor = next(node for node in self.nodes if node is not failed)
        survivor.put("app/number", str(number))

        grant = json.dumps({"ttl": TTL}).encode()
        headers = {"Content-Type": "application/json"}
        granted = until("a lease", lambda: survivor.call("POST", "/v1/leases", grant, headers))
        lease = json.dumps(json.loads(granted)["id"])
        until("the lease expires", lambda: lease not in survivor.call("GET", "/v1/leases"))

        for program in (self.holder, self.rival):
            until_state(program, "config", {"number": str(number)})
            until_state(program, "stale", False)
        for name in QUEUES:
            self.assertEqual(states(self.holder, name), ["held"])
            self.assertEqual(states(self.rival, name), [])

    def test_the_holder_keeps_its_lock_while_each_node_is_paused_and_then_killed(self):
        self.start_contenders(self.nodes)
        before = queues(self.leader)

        # The clients try the nodes in this order, so the faults follow them from node to node.
        for number, node in enumerate(self.nodes):
            node.process.send_signal(signal.SIGSTOP)
            self.check_outage(node, number)
            node.process.send_signal(signal.SIGCONT)
            node.get("app/number")

        for number, node in enumerate(self.nodes, start=3):
            node.kill()
            self.check_outage(node, number)
            node.start()
            node.get("app/number")

        self.assertEqual(queues(self.leader), before, "the rival must keep its place")
        expected = [{}, *({"number": str(number)} for number in range(6))]
        for program in (self.holder, self.rival):
            self.assertEqual(states(program, "config"), expected)

    def test_a_holder_that_is_cut_off_gives_up_before_the_rival_takes_over(self):
        self.leader.put("app/old", "1")
        proxies = [Proxy(self, node) for node in self.nodes]
        self.start_contenders(proxies)

        for proxy in proxies:
            proxy.is_cut = True
        for name in QUEUES:
            until_state(self.rival, name, "held")
            self.assertEqual(states(self.holder, name), ["held", "lost"])
            self.assertLess(events(self.holder, name)[1]["at"], events(self.rival, name)[0]["at"])
        until_state(self.holder, "stale", True)

        # The changes that the holder misses are compacted before it can reconnect.
        self.leader.call("DELETE", "/v1/kv/app/old")
        revision = json.loads(self.leader.call("PUT", "/v1/kv/app/new", b"2"))["revision"]
        self.leader.call("POST", f"/v1/compact?revision={revision}")

        for proxy in proxies:
            proxy.is_cut = False
        until_state(self.holder, "stale", False)
        until_state(self.holder, "config", {"new": "2"})
        self.assertEqual(states(self.holder, "config"), [{"old": "1"}, {"new": "2"}])
        self.until_each_queue_has_a_waiter()

    def test_a_key_expires_in_a_view_that_is_cut_off(self):
        self.leader.put("app/permanent", "1")
        proxies = [Proxy(self, node) for node in self.nodes]
        program = self.start("contender", proxies)
        until_state(program, "config", {"permanent": "1"})
        self.leader.call("PUT", "/v1/kv/app/session?ttl=5", b"ann")
        until_state(program, "config", {"permanent": "1", "session": "ann"})

        for proxy in proxies:
            proxy.is_cut = True
        until_state(program, "config", {"permanent": "1"})

    def test_the_clients_recover_after_the_quorum_is_lost(self):
        self.start_contenders(self.nodes)

        for node in self.nodes[1:]:
            node.kill()
        until_state(self.rival, "stale", True)
        for name in QUEUES:
            until_state(self.holder, name, "lost")
            self.assertEqual(states(self.rival, name), [])

        self.holder.process.kill()
        for node in self.nodes[1:]:
            node.start()
        self.leader.put("app/number", "1")
        until_state(self.rival, "config", {"number": "1"})
        for name in QUEUES:
            until_state(self.rival, name, "held")
