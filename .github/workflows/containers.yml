# Tests the image on Docker, and the Helm chart on kind. NOT YET RUN: the suite has passed only on another Kubernetes
# (docs/operations/deployment.md#testing).
name: containers

on:
  schedule:
    - cron: "0 4 * * 0"
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  containers:
    # The runner has Docker, kind, kubectl and Helm.
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      # Six kubelets exceed the default.
      - run: sudo sysctl fs.inotify.max_user_instances=512
      - run: .ci/suite containers
