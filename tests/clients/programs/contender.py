"""Competes for a lock and an election, follows `app/`, and prints timestamped events as JSON."""

import json
import os
import sys
import time
from concurrent.futures import ThreadPoolExecutor, as_completed

from axon import Axon

TTL = int(os.environ["TTL"])


def report(subject: str, state: object) -> None:
    sys.stdout.write(json.dumps({"at": time.time(), "subject": subject, "state": state}) + "\n")


# Each task has its own client, so that it can't rely on another task to leave a failed node.
def compete(subject: str) -> None:
    axon = Axon()
    name = f"app/{subject}"
    while True:
        turn = axon.lock(name, ttl=TTL) if subject == "lock" else axon.elect(name, "me", ttl=TTL)
        with turn as lock:
            report(subject, "held")
            lock.wait_lost()
            report(subject, "lost")


def follow() -> None:
    for values in config.updates():
        report("config", dict(values))


def report_staleness() -> None:
    while True:
        report("stale", config.stale)
        time.sleep(0.2)


config = Axon().live("app/")
pool = ThreadPoolExecutor(4)
tasks = [pool.submit(compete, subject) for subject in ("lock", "election")]
tasks += [pool.submit(follow), pool.submit(report_staleness)]

# A task ends only if it fails, and the other threads would keep the process running.
print(repr(next(as_completed(tasks)).exception()), file=sys.stderr)
os._exit(1)
