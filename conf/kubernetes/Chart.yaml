apiVersion: v2
name: kvcore
description: A Redis-compatible in-memory data server, standalone, with replicas and Sentinels, or as a cluster
type: application
version: 0.4.0
appVersion: 0.4.0
kubeVersion: ">=1.27.0-0"
