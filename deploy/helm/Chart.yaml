apiVersion: v2
name: axon
description: A strongly consistent, replicated key-value store
version: 0.1.0
appVersion: 0.1.0
