"""Moves money between two accounts. Their sum never changes, whoever else does the same."""

import time

from axon import call


def transfer(source, target, amount):
    while True:
        account = call("GET", f"/v1/kv/{source}")
        if int(account["value"]) < amount:
            raise ValueError(f"{source} has only {account['value']}")

        unchanged = {
            "key": source,
            "target": "mod_revision",
            "op": "=",
            "mod_revision": account["mod_revision"],
        }
        debit = {"add": {"key": source, "amount": -amount}}
        credit = {"add": {"key": target, "amount": amount}}
        done = call("POST", "/v1/txn", {"compare": [unchanged], "success": [debit, credit]})

        # Otherwise somebody has changed the account since it was read.
        if done["succeeded"]:
            return [result["add"]["value"] for result in done["results"]]


call("PUT", "/v1/kv/accounts/ann", b"100")
call("PUT", "/v1/kv/accounts/bob", b"0")

for _ in range(20):
    ann, bob = transfer("accounts/ann", "accounts/bob", 5)
    print("ann", ann, "bob", bob)
    time.sleep(0.2)
