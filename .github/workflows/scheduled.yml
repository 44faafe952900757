# Runs .ci/full every night and for a tag. The other suites of .ci/suite run once a week, or for a tag.
name: scheduled

on:
  schedule:
    - cron: "0 1 * * *"
    - cron: "0 4 * * 0"
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  full:
    if: github.event.schedule != '0 4 * * 0'
    uses: ./.github/workflows/checks.yml
    with:
      # The cache does not keep the position in the rotation, which then changes daily.
      command: cargo test --workspace --no-run && .ci/full
      cache: full
      minutes: 120

  list:
    if: github.event.schedule != '0 1 * * *'
    runs-on: ubuntu-24.04
    outputs:
      suites: ${{ steps.list.outputs.suites }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - id: list
        run: |
          suites=$(.ci/suite --list weekly; [[ $GITHUB_REF_TYPE != tag ]] || .ci/suite --list tag)
          echo "suites=$(cut -f1 <<<"$suites" | jq --raw-input . | jq --slurp --compact-output .)" >>"$GITHUB_OUTPUT"

  suite:
    name: ${{ matrix.suite }}
    needs: list
    strategy:
      fail-fast: false
      matrix:
        suite: ${{ fromJSON(needs.list.outputs.suites) }}
    uses: ./.github/workflows/checks.yml
    with:
      command: .ci/suite ${{ matrix.suite }}
      cache: full
      minutes: 180
