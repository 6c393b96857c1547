"""Writes and reads a key while nodes fail. Stop the leader while it runs."""

import time

from axon import call

for number in range(1, 21):
    call("PUT", "/v1/kv/beat", str(number).encode())
    print("beat", call("GET", "/v1/kv/beat")["value"])
    time.sleep(0.2)
