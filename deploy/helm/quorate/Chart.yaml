apiVersion: v2
name: quorate
description: Quorate is a strongly consistent, sharded cache, replicated with Raft
type: application
version: 0.1.0
appVersion: 0.1.0
kubeVersion: ">=1.31.0-0"
keywords: [cache, redis, raft]
