apiVersion: v2
name: stoa
description: A low-latency online feature store, replicated across three zones
type: application
version: 0.1.0
appVersion: 0.1.0
kubeVersion: ">=1.29.0-0"
