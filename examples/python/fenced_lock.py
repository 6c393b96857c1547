"""Runs a job under a lock. Its writes are applied only while it holds that lock."""

import time

from axon import Problem, call

lock = call("POST", "/v1/locks/jobs/report", {"ttl": 10, "wait": 10})

# The holder has the key NAME/LEASE, and its token is the revision that created that key.
is_holder = {
    "key": f"jobs/report/{lock['lease']}",
    "target": "create_revision",
    "op": "=",
    "create_revision": lock["token"],
}


def write(value):
    put = {"put": {"key": "report", "value": value}}
    return call("POST", "/v1/txn", {"compare": [is_holder], "success": [put]})["succeeded"]


try:
    for page in range(1, 21):
        call("POST", f"/v1/leases/{lock['lease']}/keepalive")
        if not write(f"page {page}"):
            raise SystemExit("the lock is lost")
        print("page", page)
        time.sleep(0.2)
finally:
    try:
        call("DELETE", f"/v1/locks/jobs/report?token={lock['token']}")
    except Problem as problem:
        # The lock is lost, or an earlier attempt has released it.
        if problem.code != "not_held":
            raise

print("a late write is", "applied" if write("late") else "rejected")
