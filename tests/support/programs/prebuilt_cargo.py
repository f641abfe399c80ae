#!/usr/bin/env python
"""Answers setuptools-rust in place of cargo and rustc, with a library that is already built."""

import json
import os
import platform
import sys

PACKAGE = "raftify-capi"

match sys.argv[1:]:
    case ["-V" | "-Vv"]:
        print(f"rustc 1.100.1 (stand-in)\nhost: {platform.machine()}-unknown-linux-gnu")
    case ["--print", "cfg", *_]:
        print('target_os="linux"\ntarget_env="gnu"')
    case ["metadata", "--manifest-path", manifest, *_]:
        print(json.dumps({"packages": [{"id": PACKAGE, "manifest_path": manifest}]}))
    case ["rustc", *_]:
        artifact = {
            "reason": "compiler-artifact",
            "package_id": PACKAGE,
            "target": {"kind": ["cdylib"]},
            "filenames": [f"{os.environ['RUSTUP_HOME']}/raftify_ffi/libraftify_capi.so.1"],
        }
        print(json.dumps(artifact))
    case _:
        sys.exit(f"{sys.argv} has no stand-in; add it to tests/support/programs/prebuilt_cargo.py")
