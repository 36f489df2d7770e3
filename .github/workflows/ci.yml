# The same make targets as in .ci/run, in the same order.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # .ci/deps and the tests of the packages expect Debian 12. The tests create namespaces and cgroups, and load BPF programs.
    # Their container engines keep data in /tmp, which must not be on overlayfs.
    container:
      image: golang:1.26-bookworm
      options: --privileged --init --cgroupns=host
      volumes:
        - /lib/modules:/lib/modules:ro
        - /tmp
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # the upgrade tests and the API check build the released commits
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: make test
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: make deps
      - run: make --keep-going lint
      - run: make e2e
