"""Prints the keys below config/, and then each change, until it is interrupted."""

import json
import time
from http.client import HTTPException

from axon import nodes, send

seen = None  # The revision up to which everything was printed.

while True:
    start = "initial=true" if seen is None else f"from={seen + 1}"
    path = f"/v1/watch?prefix=config/&progress=5&{start}"

    with send("GET", path, {"Accept": "application/x-ndjson"}) as lines:
        try:
            for event in map(json.loads, lines):
                if event["type"] == "resync":
                    raise SystemExit("changes were missed: start again")

                for change in event.get("changes", []):
                    print(change["type"], change["key"], change.get("value", ""))

                # The existing keys are complete only at the first `progress`.
                if event["type"] == "progress" or (event["type"] == "change" and seen is not None):
                    seen = event["revision"]
        except (OSError, HTTPException, json.JSONDecodeError):
            pass  # The connection broke, perhaps within a line.

    nodes.rotate(-1)
    time.sleep(0.2)
