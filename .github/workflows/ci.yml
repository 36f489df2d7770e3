# The checks of .ci/run, as parallel jobs.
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
  check:
    name: ${{ matrix.name }}
    strategy:
      fail-fast: false
      matrix:
        include:
          # make test runs before anything is installed, because it must need nothing.
          - name: test and lint
            cache: test
            run: make test && make deps && make --keep-going lint
          - name: end-to-end, interop
            cache: interop
            run: make e2e PKG=./bench/interop
          - name: end-to-end, runtimes
            cache: runtimes
            run: make e2e PKG="$(go list ./bench/... | grep -v /bench/interop$ | xargs)"
          - name: race detector
            cache: race
            run: make e2e PKG="$(go list ./... ./.ci/*/ | grep -v /overlayd/bench | xargs)"
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    # .ci/deps and the tests of the packages expect Debian 12. The tests create namespaces and cgroups, and load BPF programs.
    # Their container engines keep data in /tmp, which must not be on overlayfs.
    container:
      image: golang:1.26-bookworm
      options: --privileged --init --cgroupns=host
      volumes:
        - /lib/modules:/lib/modules:ro
        - /tmp
    env:
      GOCACHE: /go/cache
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # the upgrade tests and the API check build the released commits
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      # A cache cannot change, so each commit saves its own, and starts from the newest one of its job.
      - uses: actions/cache@v4
        with:
          path: |
            /go/cache
            /go/pkg/mod
          key: go-${{ matrix.cache }}-${{ hashFiles('go.sum') }}-${{ github.sha }}
          restore-keys: go-${{ matrix.cache }}-${{ hashFiles('go.sum') }}-
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: ${{ matrix.run }}
        shell: bash
