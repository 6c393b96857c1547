"""Prints the keys under a prefix, and then every change to them."""

from axon import Axon

axon = Axon()
for event in axon.watch("config/"):
    for change in event.changes:
        print(change.key, "(deleted)" if change.value is None else change.value)
