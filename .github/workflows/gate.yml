name: Gate

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    # .ci/run installs Debian's packages, and some tests mount small file systems.
    container:
      image: rust:1.100.1-bookworm
      options: --privileged --init
    env:
      # The checkout belongs to the runner's user, and the container runs as root.
      GIT_CONFIG_COUNT: 1
      GIT_CONFIG_KEY_0: safe.directory
      GIT_CONFIG_VALUE_0: "*"
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      # Debian's Python is too old.
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: dirname "$(.ci/python --install 3.15)" >>"$GITHUB_PATH"
      - run: .ci/run
