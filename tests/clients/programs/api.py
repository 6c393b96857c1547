"""Checks the client's methods against a healthy cluster."""

import os
import signal
import socket
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from unittest.mock import patch

from axon import Axon, AxonError

axon = Axon()


@contextmanager
def fails_with(code: str, message: str = "") -> Iterator[None]:
    try:
        yield
    except AxonError as error:
        assert error.code == code, error
        assert message in str(error), error
    else:
        raise AssertionError(f"expected the error {code}")


# Keys and values are stored unchanged.
for key in ["a b+c?d#e%f", "x/../y", "/é//"]:
    for value in ["", "größe\n", "\0\1\2", "é" * 200_000]:
        axon.put(key, value, ttl=600)
        assert axon.get(key) == value
        with axon.live(key) as view:
            assert view.values == {"": value}
    assert axon.delete(key)
    assert axon.get(key) is None

# So are bytes that are not UTF-8, in values and in keys.
for data in [b"\xff", "é".encode() + b"\xc3(\xed\xa0\x80", bytes(range(256))]:
    axon.put("binary", data)
    text = axon.get("binary") or ""
    axon.put(f"copy/{text}", text)
    with axon.live("copy/") as view:
        assert view.values == {text: text}
    assert axon.get_bytes(f"copy/{text}") == data
    assert axon.delete(f"copy/{text}")

# A service that is named after its lease is no lock.
lease = axon.call("POST", "/v1/leases", {"ttl": 60})["id"]
axon.call("PUT", f"/v1/kv/services/{lease}?lease={lease}", "address")
with axon.lock("services/lock"), axon.live("services/") as view:
    assert view.values == {lease: "address"}

# A forked process has views and watches of its own, and leaves its parent's lock alone.
axon.put("fork/level", "before")
events = axon.watch("fork/")
next(events)
with axon.live("fork/") as view, axon.lock("fork") as lock:
    if (child := os.fork()) == 0:
        try:
            signal.alarm(30)
            assert not lock.held
            lock._release()
            axon.put("fork/level", "after")
            assert next(events).changes
            assert any(values["level"] == "after" for values in view.updates())
            os._exit(0)
        finally:
            os._exit(1)

    assert os.waitpid(child, 0)[1] == 0
    assert any(change.value == "after" for event in events for change in event.changes)
    lock.put("bytes", "still held")

with fails_with("too_large"):
    axon.put("large", bytes(50 << 20))

# A waiter that gives up leaves the queue, and a released lock can't write.
with axon.elect("a job", "me", wait=0) as lock:
    lock.put("bytes", b"\xff")
    assert axon.get_bytes("bytes") == b"\xff"
    assert axon.leader("a job") == "me"
    for wait in (0, 0.2):
        with fails_with("held"), axon.lock("a job", wait=wait):
            pass
assert axon.leader("a job") is None
with fails_with("not_held"):
    lock.put("bytes", "late")

# The holder learns that its key was deleted long before the next renewal.
with axon.lock("job", ttl=3600) as lock:
    axon.call("DELETE", f"/v1/locks/job?token={lock.token}")
    assert lock.wait_lost(60)

    # The cluster also rejects the write of a holder that hasn't noticed yet.
    with patch.object(lock, "_remaining", return_value=10), fails_with("not_held"):
        lock.put("bytes", "late")

# After a pause, `held` is false before any background thread has run.
with axon.lock("job") as lock, patch("time.monotonic", return_value=time.monotonic() + 10):
    assert not lock.held


# Threads that share a client exclude each other.
def increment(_: int) -> None:
    with axon.lock("count"):
        axon.put("count", str(int(axon.get("count") or 0) + 1))


list(ThreadPoolExecutor(12).map(increment, range(12)))
assert axon.get("count") == "12"

with fails_with("unavailable"):
    Axon(["127.0.0.1:1"], timeout=0.2).live("app/")

# Only an address without a scheme defaults to port 9000.
for endpoint, url in [
    ("https://axon.invalid", "https://axon.invalid"),
    ("http://axon.invalid/axon/", "http://axon.invalid/axon"),
    ("axon.invalid/axon", "https://axon.invalid:9000/axon"),
    ("[::1]:1", "http://[::1]:1"),
]:
    with fails_with("unavailable", f"; {url}: "):
        Axon([endpoint], timeout=0.1).get("count")

# A silent node is left long before a call would time out there.
with socket.create_server(("127.0.0.1", 0)) as silent:
    endpoints = [f"127.0.0.1:{silent.getsockname()[1]}", *os.environ["AXON_ENDPOINTS"].split(",")]
    assert Axon(endpoints, timeout=2.9, in_order=True).get("count") == "12"

    # The attempt that went there may still be applied, so a rejection is not the last word.
    with fails_with("unavailable", "may have been applied"):
        Axon(endpoints, in_order=True).call("POST", "/v1/leases/1/keepalive")

    # By default the order is random, so a client may never meet the first endpoint.
    with patch("random.sample", lambda items, _: items[::-1]), fails_with("lease_not_found"):
        Axon(endpoints).call("POST", "/v1/leases/1/keepalive")

# A wrong path prefix must not look like a missing key.
with fails_with("not_found"):
    Axon([os.environ["AXON_ENDPOINTS"].split(",")[0] + "/v1"]).get("count")

with fails_with("bad_request"), axon.lock("job", ttl=0, wait=0):
    pass
