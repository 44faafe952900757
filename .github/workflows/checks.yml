# Runs one command of .ci in a container, with a build cache. The other workflows call it.
name: checks

on:
  workflow_call:
    inputs:
      command: {type: string, required: true}
      # Jobs with the same name of a cache build the same profile.
      cache: {type: string, required: true}
      minutes: {type: number, required: true}

permissions:
  contents: read

jobs:
  run:
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ inputs.minutes }}
    container:
      image: rust:1.100-bookworm
      # Some tests create network namespaces, and keep their data in /dev/shm.
      options: --privileged --shm-size 4g
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
          # The suite `upgrade` builds an earlier commit, which it cannot fetch without credentials. 0 is all history.
          fetch-depth: ${{ contains(inputs.command, '.ci/full') && '0' || '1' }}
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - uses: Swatinem/rust-cache@v2
        with:
          shared-key: ${{ inputs.cache }}
      - uses: mamba-org/setup-micromamba@v2
        if: contains(inputs.command, '.ci/suite') || contains(inputs.command, '.ci/full')
        with:
          init-shell: none
      # GitHub sets CI, which lets the scripts install the system packages that they need.
      - run: bash -c "$COMMAND"
        env:
          COMMAND: ${{ inputs.command }}
