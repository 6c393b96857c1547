"""Moves money between two accounts. Their sum never changes, whoever else does the same."""

import time

from axon import Axon

axon = Axon()


def transfer(source: str, target: str, amount: int) -> list[int]:
    while True:
        account = axon.call("GET", f"/v1/kv/{source}")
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
        done = axon.call("POST", "/v1/txn", {"compare": [unchanged], "success": [debit, credit]})

        # If another client changed the account after the read, try again.
        if done["succeeded"]:
            return [result["add"]["value"] for result in done["results"]]


axon.put("accounts/ann", "100")
axon.put("accounts/bob", "0")

for _ in range(20):
    ann, bob = transfer("accounts/ann", "accounts/bob", 5)
    print("ann", ann, "bob", bob)
    time.sleep(0.2)
