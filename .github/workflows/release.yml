# docs/contributing/releasing.md describes the release steps, and the settings that PyPI needs.
name: Release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:
    inputs:
      tag:
        description: The planned tag, such as v1.2.0. This run publishes nothing.
        required: true

permissions:
  contents: read

jobs:
  gate:
    uses: ./.github/workflows/gate.yml

  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    env:
      RUSTUP_TOOLCHAIN: 1.100.1
      TAG: ${{ inputs.tag || github.ref_name }}
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --no-self-update
      # Without this linker, the archives for ARM would have no static library.
      - run: sudo apt-get update && sudo apt-get install --yes binutils-aarch64-linux-gnu
      - run: make release TAG="$TAG"
      - uses: actions/upload-artifact@v7
        with:
          name: packages
          path: dist/release/raftify_ffi-*
          if-no-files-found: error
      - uses: actions/upload-artifact@v7
        with:
          name: c-archives
          path: dist/release/raftify-*.tar.gz
          if-no-files-found: error

  # Most wheels are cross-compiled, so this is the first time that they run.
  check-wheels:
    needs: build
    strategy:
      fail-fast: false
      matrix:
        include:
          - { platform: "manylinux*_x86_64", runner: ubuntu-24.04 }
          - { platform: "manylinux*_aarch64", runner: ubuntu-24.04-arm }
          - { platform: "musllinux*_x86_64", runner: ubuntu-24.04 }
          - { platform: "musllinux*_aarch64", runner: ubuntu-24.04-arm }
          - { platform: "macosx*_arm64", runner: macos-15 }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - uses: actions/download-artifact@v8
        with:
          name: packages
          path: dist
      - if: ${{ !startsWith(matrix.platform, 'musllinux') }}
        run: packaging/check_wheel.sh dist/*-${{ matrix.platform }}.whl
      # The job cannot have this container, because actions do not run in Alpine on ARM.
      - if: ${{ startsWith(matrix.platform, 'musllinux') }}
        run: >-
          docker run --rm --volume "$PWD:/src:ro" --workdir /src python:3.15-alpine
          packaging/check_wheel.sh dist/*-${{ matrix.platform }}.whl

  # Only this job can get a token from PyPI, and it runs none of the project's code.
  publish:
    if: github.event_name == 'push'
    needs: [gate, check-wheels]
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

  # PyPI does not take the C archives, and a workflow's artifacts expire.
  publish-c-archives:
    needs: publish
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    env:
      GH_TOKEN: ${{ github.token }}
      GH_REPO: ${{ github.repository }}
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: c-archives
          path: dist
      # The release exists already if the tag was created with it, or if this job runs again.
      - run: >-
          gh release view "$GITHUB_REF_NAME" ||
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "See CHANGELOG.md."
      - run: gh release upload "$GITHUB_REF_NAME" --clobber dist/*
      # This comes last, because an immutable release accepts no files once it is published.
      - run: gh release edit "$GITHUB_REF_NAME" --draft=false
