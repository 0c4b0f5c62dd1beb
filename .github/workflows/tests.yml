# The linters and the tests that need no root. full.yml runs all checks.
name: Tests

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: tests-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        python: ["3.11", "3.14", "3.15"]
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0  # the previous release is built from the history
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
      - uses: actions/setup-go@v6
        with:
          go-version: "1.26"
          cache: false
      - run: sudo apt-get update
      - run: sudo apt-get install --yes --no-install-recommends libnghttp2-dev nginx haproxy strace
      - run: make lint
        if: matrix.python == '3.11'
      - run: make test
      - run: make test-long
      - run: make released

  arm:  # emulation on x86-64 hides faults of memory ordering
    runs-on: ubuntu-24.04-arm
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.13"
      - run: sudo apt-get update
      - run: sudo apt-get install --yes --no-install-recommends libnghttp2-dev
      - run: make test
      - run: make sanitize SECONDS=60
