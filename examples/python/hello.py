"""Stores a value and reads it back."""

from axon import Axon

axon = Axon()
axon.put("greeting", "hello")
print(axon.get("greeting"))
