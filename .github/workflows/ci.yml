# Runs the checks that must pass before a change is merged: the steps of .ci/run, and the dependency policy.
name: ci

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: true

jobs:
  checks:
    name: ${{ matrix.name }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - {name: lints, cache: lints, steps: format|scripts|collect|glossary|go|clippy}
          - name: tests
            cache: tests
            steps: build|test|shared-build|book-examples|system-calls|proxies-and-clients|client-packages|http-clients
          - {name: slow tests, cache: tests, steps: slow-tests}
    uses: ./.github/workflows/checks.yml
    with:
      command: STEPS='${{ matrix.steps }}' .ci/run
      cache: ${{ matrix.cache }}
      minutes: 50

  dependencies:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: EmbarkStudios/cargo-deny-action@v2
