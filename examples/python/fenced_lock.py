"""Writes a report while holding a lock. If you start two copies, they take turns."""

import time

from axon import Axon

axon = Axon()
with axon.lock("jobs/report") as lock:
    for page in range(1, 21):
        lock.put("report", f"page {page}")  # Raises an error if the lock was lost.
        print("page", page)
        time.sleep(0.2)
