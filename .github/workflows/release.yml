# docs/contributing/releasing.md describes the release steps, and the settings that PyPI needs.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  gate:
    uses: ./.github/workflows/gate.yml

  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.13"
      - run: make release TAG="$GITHUB_REF_NAME"
      - uses: actions/upload-artifact@v7
        with:
          name: packages
          path: dist/release/raftify_ffi-*
          if-no-files-found: error

  # Only this job can get a token from PyPI, and it runs none of the project's code.
  publish:
    needs: [gate, build]
    runs-on: ubuntu-24.04
    environment: pypi
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: packages
          path: dist
      - uses: pypa/gh-action-pypi-publish@release/v1
