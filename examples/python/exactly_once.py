"""Counts each order once, although it is delivered twice. A second run changes nothing."""

import time

from axon import Axon

axon = Axon()

for order in range(1, 21):
    for _delivery in range(2):
        sold = axon.call("POST", "/v1/add/sold?amount=1", idempotency_key=f"order-{order}")

    print("sold", sold["value"])
    time.sleep(0.2)
