"""A client for Axon, with failover, locks, elections and live configuration.

Copy this file into your project. It needs Python 3.10 or later, and only the standard library.
You can share a client between threads, and use it after a fork. All durations are in seconds.
In text, a byte that is not UTF-8 is a surrogate escape, as in file names, so it is written back
unchanged.
"""

from __future__ import annotations

import json
import logging
import math
import os
import random
import re
import selectors
import ssl
import threading
import time
import uuid
import weakref
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import dataclass
from http.client import HTTPConnection, HTTPException, HTTPResponse, HTTPSConnection
from types import MappingProxyType
from typing import Any, NoReturn, TypeVar
from urllib.parse import quote, urlsplit

# How long a node may keep a call waiting before the client tries the next node.
_SILENCE_MAX = 3.0
# A call that waits for this long probes its node, to leave a dead one much sooner.
_PROBE_AFTER = 0.025
# A probe or a handshake may take this long, plus three times as long as the slowest recent one.
_PROBE_TIMEOUT = 0.125
_PROBE_HALF_LIFE = 60.0
# The slowest upload in bytes a second.
_UPLOAD_RATE_MIN = 65_536
_RETRY_INTERVAL = 0.1
# How often `Live.updates` looks for keys that have expired during an outage.
_EXPIRY_INTERVAL = 0.25
# A connection that was idle for longer is not used again: a firewall may have forgotten it.
_IDLE_MAX = 2.0
# The cluster stores an idempotency key with this prefix for ten minutes, apart from your own keys.
_RETRY_KEY_PREFIX = "axon-retry-"
_RETRY_KEY_USE_MAX = 300.0
# No cluster stores a larger value. A node ends such an upload, which would look like a failure.
_VALUE_BYTES_MAX = 16 << 20
_RETRYABLE_STATUSES = (408, 429, 502, 503, 504)
# After one of these, a write may still be applied.
_STATUSES_IN_DOUBT = (502, 503, 504)
# A connection that breaks in the middle of a line leaves incomplete JSON or UTF-8.
_CONNECTION_ERRORS = (OSError, HTTPException, json.JSONDecodeError, UnicodeDecodeError)

# These are fractions of a lock's TTL. They leave time for several renewal attempts, and make the
# holder give up shortly before the cluster can pass the lock on.
_RENEW_AFTER = 0.25
_ATTEMPT_FOR = 0.125
_VALID_FOR = 0.9

_log = logging.getLogger("axon")
_T = TypeVar("_T")

# A forked process has none of its parent's other threads, which may have held mutexes.
_fork_aware: weakref.WeakSet[Lock | Live | _Nodes] = weakref.WeakSet()


def _after_fork() -> None:
    # The threads that a live view starts need the mutex of its nodes.
    for item in sorted(_fork_aware, key=lambda item: isinstance(item, Live)):
        item._after_fork()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)


class AxonError(Exception):
    """A failed call. `code` is one of the server's error codes, or `unavailable`."""

    def __init__(self, code: str, message: str) -> None:
        super().__init__(message)
        self.code = code


@dataclass(frozen=True)
class Change:
    """A change to a key. `value` is `None` if the key was deleted."""

    key: str
    value: str | None
    is_lock_key: bool
    # When a key with a TTL expires, as in `time.time()`.
    expires_at: float = math.inf


@dataclass(frozen=True)
class WatchEvent:
    """The changes made in one revision, or the keys that existed when the watch started."""

    revision: int
    changes: list[Change]


class Axon:
    """A client for one cluster.

    The arguments default to AXON_ENDPOINTS, AXON_TOKEN and AXON_CA (the path of a PEM file). A call
    tries one node after another for up to `timeout`, and applies a write at most once. Each client
    takes the endpoints in a random order, which spreads the load, unless you pass `in_order`.
    """

    def __init__(
        self,
        endpoints: Sequence[str] | None = None,
        *,
        token: str | None = None,
        ca: str | None = None,
        timeout: float = 15,
        in_order: bool = False,
    ) -> None:
        endpoints = endpoints or os.environ.get("AXON_ENDPOINTS") or "127.0.0.1:9000"
        if isinstance(endpoints, str):
            endpoints = endpoints.split(",")
        if not in_order:
            endpoints = random.sample(list(endpoints), len(endpoints))

        token = token or os.environ.get("AXON_TOKEN")
        ca = ca or os.environ.get("AXON_CA")
        self._nodes = _Nodes(endpoints, token, ca, timeout)

    def get(self, key: str) -> str | None:
        """Returns the value as text, or `None` if the key doesn't exist."""
        value = self.get_bytes(key)
        return None if value is None else _to_text(value)

    def get_bytes(self, key: str) -> bytes | None:
        """Returns the exact value, or `None` if the key doesn't exist."""
        try:
            return _decode(self.call("GET", f"/v1/kv/{_quote(key)}"))
        except AxonError as error:
            # An endpoint with a wrong path prefix causes the same error code.
            if error.code == "not_found" and str(error) != "no such path":
                return None
            raise

    def put(self, key: str, value: str | bytes, *, ttl: int | None = None) -> int:
        """Stores a value and returns the new revision. The key expires after `ttl`, if given."""
        if len(value) > _VALUE_BYTES_MAX:
            raise AxonError("too_large", "the value is larger than 16 MiB")

        query = "" if ttl is None else f"?ttl={ttl}"
        return int(self.call("PUT", f"/v1/kv/{_quote(key)}{query}", value)["revision"])

    def delete(self, key: str) -> bool:
        """Deletes a key and returns whether it existed."""
        return bool(self.call("DELETE", f"/v1/kv/{_quote(key)}")["deleted"])

    def call(
        self, method: str, path: str, body: object = None, *, idempotency_key: str | None = None
    ) -> Any:
        """Calls any route that returns JSON. A body other than `str` or `bytes` is sent as JSON."""
        return self._nodes.call(method, path, body, idempotency_key=idempotency_key)

    def lock(
        self, name: str, *, ttl: int = 10, wait: float = math.inf
    ) -> AbstractContextManager[Lock]:
        """Waits for a lock, and holds it until the `with` block ends.

        If this process dies, the lock is released after `ttl`. Raises the error `held` if another
        client still holds the lock after `wait`.
        """
        return self.elect(name, "", ttl=ttl, wait=wait)

    @contextmanager
    def elect(
        self, name: str, value: str, *, ttl: int = 10, wait: float = math.inf
    ) -> Iterator[Lock]:
        """Waits to become the leader. Works like `lock`, and also publishes `value`."""
        deadline = time.monotonic() + wait
        while True:
            lock = Lock(self._nodes, name, ttl)
            try:
                if lock._acquire(value, deadline):
                    yield lock
                    return
            finally:
                lock._release()

    def leader(self, name: str) -> str | None:
        """Returns the value that an election's leader published, or `None` if nobody leads."""
        leader = self.call("GET", f"/v1/elections/{_quote(name)}")["leader"]
        return _text(leader) if leader else None

    def live(self, prefix: str) -> Live:
        """Loads the keys under `prefix` into memory, and keeps them up to date."""
        return Live(self._nodes, prefix)

    def watch(self, prefix: str, *, after: int | None = None) -> Iterator[WatchEvent]:
        """Yields the existing keys and then every change, or the changes `after` a revision."""
        return (event for event in _watch(self._nodes, prefix, after) if event.changes)


class Lock:
    """A lock or a leadership, renewed in the background. Once lost, it stays lost."""

    token: int
    """The fencing token, which increases with each new holder."""

    def __init__(self, nodes: _Nodes, name: str, ttl: int) -> None:
        if ttl < 1:
            raise AxonError("bad_request", "the TTL must be at least one second")

        self._nodes = nodes
        self._name = name
        self._ttl = ttl
        self._lease = ""

        # The condition guards the fields below it.
        self._changed = threading.Condition()
        self._valid_until = time.monotonic() + ttl * _VALID_FOR
        self._holder_token: int | None = None
        self._error: AxonError | None = None
        _fork_aware.add(self)

    @property
    def held(self) -> bool:
        """Whether you still hold the lock. Reads the clock, so it is correct after a pause."""
        return self._remaining() > 0

    def wait_lost(self, timeout: float = math.inf) -> bool:
        """Waits up to `timeout` for the lock to be lost or released, and returns whether it was."""
        self._wait_for(lambda: False, time.monotonic() + timeout)
        return not self.held

    def put(self, key: str, value: str | bytes) -> int:
        """Stores a value only if you still hold the lock. Otherwise raises the error `not_held`."""
        put = {"key": _base64(key), "value": _base64(value)}
        encodings = {"key_encoding": "base64", "encoding": "base64"}
        return int(self.txn([{"put": put | encodings}])["revision"])

    def txn(self, operations: Sequence[Mapping[str, Any]]) -> Any:
        """Applies `/v1/txn` operations atomically, with the same check as `put`."""
        key = _base64(f"{self._name}/{self._lease}")
        lock_key = {"key": key, "key_encoding": "base64", "op": "="}
        fence = [
            {**lock_key, "target": "create_revision", "create_revision": self.token},
            {**lock_key, "target": "lease", "lease": self._lease},
        ]

        if self.held:
            result = self._call("POST", "/v1/txn", {"compare": fence, "success": operations})
            if result["succeeded"]:
                return result
            self._end()
        raise self._lost_error() from self._error

    def _acquire(self, value: str, deadline: float) -> bool:
        """Waits for the lock. Returns `False` if the caller should join the queue again."""
        try:
            self._join_queue(value)

            # Even a caller who doesn't want to wait needs to find out who the holder is.
            self._wait_for(lambda: self._holder_token is not None, math.inf)
            self._wait_for(lambda: self._holder_token == self.token, deadline)
            if not self.held:
                raise self._error or AxonError("unavailable", "the lease was not renewed in time")
        except AxonError as error:
            is_temporary = error.code in ("unavailable", "lease_not_found", "not_held")
            if not is_temporary or time.monotonic() >= deadline:
                raise
            _log.warning("still waiting for the lock %s: %s", self._name, error)
            return False

        if self._holder_token != self.token:
            raise AxonError("held", f"another client holds the lock {self._name}")
        return True

    def _join_queue(self, value: str) -> None:
        # With `POST /v1/locks`, the node would renew the lease during the wait, so a paused node
        # would cost this client its place in the queue.
        self._lease = self._call("POST", "/v1/leases", {"ttl": self._ttl, "for_lock": True})["id"]
        self._repeat_in_background(self._renew)

        path = f"/v1/kv/{_quote(self._name)}/{self._lease}?lease={self._lease}"
        self.token = self._call("PUT", path, value)["revision"]
        self._repeat_in_background(self._follow_queue)

    def _repeat_in_background(self, step: Callable[[], None]) -> None:
        def repeat() -> None:
            while self.held:
                try:
                    step()
                except AxonError as error:
                    if error.code not in ("unavailable", "compacted"):
                        self._end(error)

        threading.Thread(target=repeat, name=f"axon lock {self._name}", daemon=True).start()

    def _renew(self) -> None:
        if self.wait_lost(self._remaining() - self._ttl * (_VALID_FOR - _RENEW_AFTER)):
            return

        # The cluster counts the TTL from some later moment, so the lock expires here first.
        sent_at = time.monotonic()
        self._call("POST", f"/v1/leases/{self._lease}/keepalive")
        with self._changed:
            if self.held:
                self._valid_until = sent_at + self._ttl * _VALID_FOR

    def _follow_queue(self) -> None:
        # A waiter watches only the key ahead of it, so a release wakes one client instead of all.
        lease = self._read_queue()
        for number, event in enumerate(_watch(self._nodes, f"{self._name}/{lease}", None)):
            # The queue may also have moved before the watch started.
            may_have_moved = number == 0 or event.changes
            if not self.held or (may_have_moved and self._read_queue() != lease):
                return

    def _read_queue(self) -> str:
        """Records the holder. Returns the lease ahead of this client's, or its own if first."""
        lock = self._call("GET", f"/v1/locks/{_quote(self._name)}?around={self.token}")
        queue = [lock["holder"], *lock["queue"]] if lock["holder"] else []
        tokens = [entry["token"] for entry in queue]
        if self.token not in tokens:
            raise self._lost_error()

        with self._changed:
            self._holder_token = tokens[0]
            self._changed.notify_all()
        return str(queue[max(tokens.index(self.token) - 1, 0)]["lease"])

    def _release(self) -> None:
        timeout = min(max(self._remaining(), 1), self._nodes.timeout)
        self._end()

        # If the lease can't be revoked, it expires.
        if self._lease:
            with suppress(AxonError):
                self._call("DELETE", f"/v1/leases/{self._lease}", timeout=timeout)

    def _call(self, method: str, path: str, body: object = None, timeout: float = 0) -> Any:
        timeout = timeout or min(self._remaining(), self._nodes.timeout)
        silence = min(self._ttl * _ATTEMPT_FOR, _SILENCE_MAX)
        return self._nodes.call(method, path, body, timeout=timeout, silence=silence)

    def _wait_for(self, condition: Callable[[], bool], deadline: float) -> None:
        """Waits until `condition` is true, the deadline passes or the lock is lost."""
        with self._changed:
            while not condition():
                timeout = min(deadline, self._valid_until) - time.monotonic()
                if timeout <= 0:
                    return
                self._changed.wait(timeout)

    def _remaining(self) -> float:
        with self._changed:
            return self._valid_until - time.monotonic()

    def _end(self, error: AxonError | None = None) -> None:
        with self._changed:
            self._valid_until = -math.inf
            self._error = self._error or error
            self._changed.notify_all()

    def _lost_error(self) -> AxonError:
        return AxonError("not_held", f"the lock {self._name} was lost or released")

    def _after_fork(self) -> None:
        # The parent keeps the lock. The child neither holds it nor releases it.
        self._changed = threading.Condition()
        self._lease = ""
        self._end()


class Live:
    """An in-memory copy of the keys under a prefix. Key names don't include the prefix."""

    def __init__(self, nodes: _Nodes, prefix: str) -> None:
        self._nodes = nodes
        self._prefix = prefix
        self._changed = threading.Condition()
        self._values: Mapping[str, str] = MappingProxyType({})
        self._deadlines: dict[str, float] = {}
        self._next_deadline = math.inf
        self._fresh_until = -math.inf
        self._is_closed = False

        self._follow_in_background(self._load())
        _fork_aware.add(self)

    def __enter__(self) -> Live:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    @property
    def values(self) -> Mapping[str, str]:
        """An immutable snapshot of the latest values, all from the same revision."""
        with self._changed:
            if time.time() >= self._next_deadline and self.stale:
                self._drop_expired()
            return self._values

    @property
    def stale(self) -> bool:
        """Whether the values may be out of date, because no node has confirmed them recently."""
        return self._is_closed or time.monotonic() > self._fresh_until

    def updates(self) -> Iterator[Mapping[str, str]]:
        """Yields the values now, and whenever they change. A slow reader skips to the latest."""
        seen = None
        while True:
            with self._changed:
                while self.values is seen and not self._is_closed:
                    self._changed.wait(_EXPIRY_INTERVAL)
                if self._is_closed:
                    return
                seen = self._values
            yield seen

    def close(self) -> None:
        """Stops following changes, and ends `updates`."""
        with self._changed:
            self._is_closed = True
            self._changed.notify_all()

    def _after_fork(self) -> None:
        self._changed = threading.Condition()
        self._follow_in_background(None)

    def _follow_in_background(self, events: Iterator[WatchEvent] | None) -> None:
        threading.Thread(target=self._follow, args=[events], name="axon live", daemon=True).start()

    def _load(self) -> Iterator[WatchEvent]:
        # A watch starts with a linearizable read, so reloading never brings back older values.
        events = _watch(self._nodes, self._prefix, None)
        self._apply(next(events).changes, is_reload=True)
        return events

    def _follow(self, events: Iterator[WatchEvent] | None) -> None:
        while not self._is_closed:
            try:
                events = events or self._load()
                if changes := next(events).changes:
                    self._apply(changes)
                self._fresh_until = time.monotonic() + _SILENCE_MAX
            except AxonError as error:
                if events:
                    _log.warning("reloading the live view of %s: %s", self._prefix, error)
                events = None
                self._fresh_until = -math.inf
                time.sleep(1)

    def _apply(self, changes: list[Change], *, is_reload: bool = False) -> None:
        with self._changed:
            values = {} if is_reload else dict(self._values)
            if is_reload:
                self._deadlines.clear()

            for change in changes:
                name = change.key.removeprefix(self._prefix)
                if change.value is None or change.is_lock_key:
                    values.pop(name, None)
                    self._deadlines.pop(name, None)
                else:
                    values[name] = change.value
                    self._deadlines[name] = change.expires_at
                    self._next_deadline = min(self._next_deadline, change.expires_at)

            self._fresh_until = time.monotonic() + _SILENCE_MAX
            if values != self._values:
                self._values = MappingProxyType(values)
                self._changed.notify_all()

    def _drop_expired(self) -> None:
        now = time.time()
        self._deadlines = {name: at for name, at in self._deadlines.items() if at > now}
        self._next_deadline = min(self._deadlines.values(), default=math.inf)
        if len(self._deadlines) < len(self._values):
            self._values = MappingProxyType({name: self._values[name] for name in self._deadlines})


def _watch(nodes: _Nodes, prefix: str, after: int | None) -> Iterator[WatchEvent]:
    """Like `Axon.watch`, but also yields an empty event every second while nothing changes."""
    while True:
        start = "initial=true" if after is None else f"from={after + 1}"
        path = f"/v1/watch?prefix={_quote(prefix)}&progress=1&{start}"
        changes: list[Change] = []
        process = os.getpid()

        with nodes.stream(path) as lines, suppress(*_CONNECTION_ERRORS):
            for event in map(json.loads, lines):
                if event["type"] == "resync":
                    raise AxonError("compacted", "the watch has missed changes")
                if event["type"] == "error":
                    break  # If the error is permanent, reconnecting raises it.

                # The existing keys arrive in parts, and are complete at the first `progress`.
                changes.extend(map(_change, event.get("changes", [])))
                if after is not None or event["type"] == "progress":
                    after = event["revision"]
                    yield WatchEvent(event["revision"], changes)
                    changes = []

                # After a fork, the connection belongs to the parent.
                if os.getpid() != process:
                    break

        nodes.skip(lines.url.removesuffix(path))
        time.sleep(_RETRY_INTERVAL)


@dataclass(frozen=True)
class _Idle:
    """A connection that waits for the next call."""

    url: str
    connection: HTTPConnection
    since: float


def _close_all(idle: list[_Idle]) -> None:
    while idle:
        idle.pop().connection.close()


class _Nodes:
    """Sends requests to one node until it fails, and then to the next."""

    def __init__(
        self, endpoints: Sequence[str], token: str | None, ca: str | None, timeout: float
    ) -> None:
        self.timeout = timeout
        self._urls = [_url(endpoint.strip(), has_ca=bool(ca)) for endpoint in endpoints]
        self._mutex = threading.Lock()
        self._credentials = _credentials(token.strip()) if token else {}
        self._tls = ssl.create_default_context(cafile=ca)

        # How long the slowest recent probe or handshake took, and when it ended.
        self._slowest = (0.0, time.monotonic())

        self._idle: list[_Idle] = []
        weakref.finalize(self, _close_all, self._idle)
        _fork_aware.add(self)

    def _after_fork(self) -> None:
        self._mutex = threading.Lock()

        # The parent goes on using these connections.
        _close_all(self._idle)

    def skip(self, url: str) -> None:
        # Concurrent calls that fail on the same node must move on by only one node.
        with self._mutex:
            if self._urls[0] == url:
                self._urls = [*self._urls[1:], url]
                _close_all(self._idle)

    def call(
        self,
        method: str,
        path: str,
        body: object,
        *,
        idempotency_key: str | None = None,
        timeout: float | None = None,
        silence: float = _SILENCE_MAX,
    ) -> Any:
        headers = {**self._credentials, "Accept": "application/json"}
        timeout = self.timeout if timeout is None else timeout

        # All attempts share one idempotency key, so a write is applied only once.
        if method != "GET" and idempotency_key:
            headers["Idempotency-Key"] = idempotency_key
        elif method != "GET":
            headers["Idempotency-Key"] = f"{_RETRY_KEY_PREFIX}{uuid.uuid4()}"
            timeout = min(timeout, _RETRY_KEY_USE_MAX)

        if body is not None and not isinstance(body, (str, bytes)):
            headers["Content-Type"] = "application/json"
            body = json.dumps(body)
        data = None if body is None else _to_bytes(body)

        # A probe would wait behind an upload.
        probe_after = _PROBE_AFTER + len(data or b"") / _UPLOAD_RATE_MIN
        attempts_in_doubt = 0

        def attempt(url: str, limit: float) -> Any:
            nonlocal attempts_in_doubt
            with self._connection(url, limit) as connection:
                attempts_in_doubt += 1
                connection.request(method, urlsplit(url).path + path, data, headers)
                if probe_after < limit and not _becomes_readable(connection, probe_after):
                    self._probe(url, limit, connection)
                response = connection.getresponse()
                content = response.read()

            if response.status not in _STATUSES_IN_DOUBT:
                attempts_in_doubt -= 1
            if response.status >= 300:
                _raise_failure(response, content)
            return json.loads(content)

        try:
            return self._retry(attempt, timeout, silence)
        except AxonError as error:
            # The cluster doesn't remember a rejection, so an earlier attempt may still be applied.
            if method == "GET" or attempts_in_doubt == 0 or error.code == "unavailable":
                raise
            raise AxonError("unavailable", f"the write may have been applied: {error}") from error

    def stream(self, path: str) -> HTTPResponse:
        def attempt(url: str, limit: float) -> HTTPResponse:
            headers = {**self._credentials, "Accept": "application/x-ndjson"}
            connection = self._connect(url, limit)
            try:
                connection.request("GET", urlsplit(url).path + path, headers=headers)
                response = connection.getresponse()
            finally:
                # The socket stays open until the response is closed too.
                if connection.sock:
                    connection.sock.close()

            if response.status >= 300:
                with response:
                    _raise_failure(response, response.read())
            response.url = url + path
            return response

        return self._retry(attempt, self.timeout, _SILENCE_MAX)

    def _retry(self, attempt: Callable[[str, float], _T], timeout: float, silence: float) -> _T:
        started = time.monotonic()
        failures: dict[str, str] = {}

        while (elapsed := time.monotonic() - started) < timeout:
            url = self._urls[0]
            try:
                # Later attempts get more time, in case the cluster is slow rather than down.
                return attempt(url, min(max(silence, elapsed / 2), timeout - elapsed))
            except _CONNECTION_ERRORS as error:
                failures[url] = f"; {url}: {error}"

            self.skip(url)
            if self._urls[0] in failures:
                time.sleep(_RETRY_INTERVAL)

        reasons = "".join(failures.values())
        raise AxonError("unavailable", f"no node completed the request in time{reasons}")

    def _connect(self, url: str, timeout: float) -> HTTPConnection:
        parts = urlsplit(url)
        with self._patience(timeout) as patience:
            if parts.scheme == "http":
                connection = HTTPConnection(parts.netloc, timeout=patience)
            else:
                connection = HTTPSConnection(parts.netloc, timeout=patience, context=self._tls)
            connection.connect()

        connection.sock.settimeout(timeout)
        return connection

    def _probe(self, url: str, timeout: float, waiting: HTTPConnection) -> None:
        """Fails if the node answers neither a probe nor the call that is `waiting`."""
        try:
            with self._patience(timeout) as patience, self._connection(url, patience) as probe:
                probe.request("GET", urlsplit(url).path + "/livez")
                probe.getresponse().read()
        except TimeoutError:
            if not _becomes_readable(waiting, 0):
                raise
        except _CONNECTION_ERRORS:
            pass  # A node that shuts down still completes its calls.

    @contextmanager
    def _patience(self, limit: float) -> Iterator[float]:
        """Yields how long a healthy node may take to answer at once, and learns from this time."""
        started = time.monotonic()
        took, ended = self._slowest
        slowest = took * 0.5 ** ((started - ended) / _PROBE_HALF_LIFE)
        try:
            yield min(_PROBE_TIMEOUT + 3 * slowest, limit)
        finally:
            if (elapsed := time.monotonic() - started) > slowest:
                self._slowest = (elapsed, started + elapsed)

    @contextmanager
    def _connection(self, url: str, timeout: float) -> Iterator[HTTPConnection]:
        """Lends a connection, and keeps it for the next call unless this one fails."""
        connection = None
        with self._mutex:
            # The last one is the newest, so if it is of no use, neither are the others.
            last = self._idle[-1] if self._idle else None
            if last and last.url == url and time.monotonic() - last.since < _IDLE_MAX:
                connection = self._idle.pop().connection
                connection.sock.settimeout(timeout)
            else:
                _close_all(self._idle)

        connection = connection or self._connect(url, timeout)
        try:
            yield connection
        except BaseException:
            connection.close()
            raise

        with self._mutex:
            if connection.sock:
                self._idle.append(_Idle(url, connection, time.monotonic()))


def _becomes_readable(connection: HTTPConnection, timeout: float) -> bool:
    with selectors.DefaultSelector() as selector:
        selector.register(connection.sock, selectors.EVENT_READ)
        return bool(selector.select(timeout))


def _raise_failure(response: HTTPResponse, body: bytes) -> NoReturn:
    # Such a response comes from a proxy. Following a redirect would send the token to another host.
    if response.headers.get_content_type() != "application/problem+json":
        raise HTTPException(f"HTTP Error {response.status}: {response.reason}")

    problem = json.loads(body)
    if response.status in _RETRYABLE_STATUSES:
        raise ConnectionError(problem["error"])
    raise AxonError(problem["code"], problem["error"])


def _credentials(token: str) -> dict[str, str]:
    # The error of `http.client` would quote the token.
    if not (token.isascii() and token.isprintable()):
        raise ValueError("the token must be one line of printable ASCII characters")
    return {"Authorization": f"Bearer {token}"}


def _url(endpoint: str, *, has_ca: bool) -> str:
    """Completes an address. It uses TLS by default, unless it is local and there is no CA."""
    url = urlsplit(endpoint if "://" in endpoint else f"//{endpoint}")
    is_local = re.fullmatch(r"localhost|127(\.\d+){3}|::1", url.hostname or "")
    scheme = url.scheme or ("http" if is_local and not has_ca else "https")
    port = "" if url.scheme or url.port else ":9000"
    return f"{scheme}://{url.netloc}{port}{url.path.rstrip('/')}"


def _change(entry: Any) -> Change:
    key = _text(entry, "key", "key_encoding")
    value = _text(entry) if entry["type"] == "put" else None
    return Change(key, value, "queue_bytes" in entry, entry.get("expires_at", math.inf) / 1000)


def _text(entry: Any, field: str = "value", encoding: str = "encoding") -> str:
    return _to_text(_decode(entry, field, encoding))


def _decode(entry: Any, field: str = "value", encoding: str = "encoding") -> bytes:
    text: str = entry[field]
    return b64decode(text) if entry.get(encoding) == "base64" else text.encode()


def _to_text(data: bytes) -> str:
    return data.decode(errors="surrogateescape")


def _to_bytes(data: str | bytes) -> bytes:
    return data.encode(errors="surrogateescape") if isinstance(data, str) else data


def _base64(data: str | bytes) -> str:
    return b64encode(_to_bytes(data)).decode()


def _quote(text: str) -> str:
    return quote(_to_bytes(text))
