"""Runs a scheduler in one process at a time. Start two copies, and stop the one that leads."""

import os

from axon import Axon

axon = Axon()
while True:
    with axon.elect("scheduler", f"worker-{os.getpid()}") as leadership:
        print("leading")
        while not leadership.wait_lost(timeout=1):
            print("scheduling")
        print("no longer leading")
