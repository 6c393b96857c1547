"""Calls Axon's HTTP API, and fails over to the next node. Needs only the standard library."""

import json
import os
import time
import uuid
from collections import deque
from http.client import HTTPException
from urllib.error import HTTPError
from urllib.request import Request, urlopen

LOCAL = "http://127.0.0.1:9000,http://127.0.0.1:9010,http://127.0.0.1:9020"

# The first node is used until it fails.
nodes = deque(os.environ.get("AXON_URLS", LOCAL).split(","))


class Problem(Exception):
    """An error that another attempt would not change."""

    def __init__(self, document):
        super().__init__(document["error"])
        self.code = document["code"]


def send(method, path, headers, data=None, read=lambda response: response):
    """Returns what `read` makes of the response of an available node. Tries for a minute."""
    if token := os.environ.get("AXON_TOKEN"):
        headers = {**headers, "Authorization": f"Bearer {token}"}

    deadline = time.monotonic() + 60
    while time.monotonic() < deadline:
        try:
            request = Request(nodes[0] + path, data, headers, method=method)
            return read(urlopen(request, timeout=15))
        except HTTPError as error:
            if error.code not in (429, 503, 504):
                raise Problem(json.load(error)) from None
            cause = error
        except (OSError, HTTPException) as error:
            # The node is down, its certificate is not trusted, or the response was lost.
            cause = error

        nodes.rotate(-1)
        time.sleep(0.2)

    raise TimeoutError("no node is available; a write may have been applied") from cause


def call(method, path, body=None, idempotency_key=None):
    """Sends bytes as they are, and any other body as JSON. Returns the JSON of the response."""
    headers = {"Accept": "application/json"}

    # All attempts have the same key, so a write is applied once.
    if method != "GET":
        headers["Idempotency-Key"] = idempotency_key or str(uuid.uuid4())

    if isinstance(body, dict):
        headers["Content-Type"] = "application/json"
        body = json.dumps(body).encode()

    return send(method, path, headers, body, read=json.load)
