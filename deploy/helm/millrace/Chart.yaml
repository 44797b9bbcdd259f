apiVersion: v2
name: millrace
description: Durable streams on object storage, with S2's API
type: application
version: 0.2.0
appVersion: "0.2.0"
# The first version in which a pod can sleep before it stops without a shell.
kubeVersion: ">=1.30.0-0"
keywords: [streams, log, s2, object-storage]
annotations:
  artifacthub.io/license: MIT OR Apache-2.0
