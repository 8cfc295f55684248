# This workflow has never been run on GitHub. It has only been checked with actionlint.
# It calls the same make targets as .ci/run. Each job begins on a clean checkout, and installs what it needs.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  make:
    name: make ${{ matrix.target }}
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        target: [demo, docs, lint, test, coverage, test-long, test-qemu, lowest]
    # The tests are known to work on Debian, which has User-Mode Linux. They create namespaces and mounts, so they need privileges.
    # User-Mode Linux keeps its memory in /dev/shm, and must be able to execute it.
    container:
      image: debian:12
      options: --privileged --init --tmpfs /dev/shm:rw,exec,size=4g
    steps:
      - name: Install what a clone and make need
        run: apt-get update && apt-get install -y --no-install-recommends ca-certificates git make python3
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Let git read a checkout that belongs to the runner's user
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: make ${{ matrix.target }} </dev/null
