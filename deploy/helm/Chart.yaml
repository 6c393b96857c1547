apiVersion: v2
name: axon
description: A strongly consistent, replicated key-value store
version: 0.3.0
appVersion: 0.3.0
