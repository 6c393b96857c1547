"""Follows a setting. Run `axon put config/level debug` to change it."""

from axon import Axon

axon = Axon()
with axon.live("config/") as config:
    for values in config.updates():
        print("level", values.get("level", "info"))
