apiVersion: v2
name: ringd
description: An etcd v3 cluster that bootstraps, grows and repairs itself, without scripts or an operator
type: application
version: 0.6.0
appVersion: 0.6.0
kubeVersion: ">=1.25.0-0"
keywords: [etcd, key-value, raft]
