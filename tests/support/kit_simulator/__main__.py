"""The command line: `python -m kit_simulator --seeds 20000`."""

from __future__ import annotations

import argparse
import gc
import sys
import time
import traceback
from contextlib import nullcontext

from .known_faults import KNOWN_FAULTS, put_back
from .run import SeedFailed, run_seed


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m kit_simulator", description="Simulate the kit.")
    parser.add_argument("--first", type=int, default=0, help="the first seed")
    parser.add_argument("--seeds", type=int, default=1000, help="the number of seeds")
    parser.add_argument("--verbose", action="store_true", help="print every command and fault")
    parser.add_argument("--fault", choices=KNOWN_FAULTS, help="put a known fault back")
    options = parser.parse_args()
    failures, begun = 0, time.process_time()
    gc.freeze()
    with put_back(options.fault) if options.fault else nullcontext():
        for seed in range(options.first, options.first + options.seeds):
            try:
                run_seed(seed, is_verbose=options.verbose)
            except SeedFailed as failure:
                failures += 1
                print(traceback.format_exc() if options.verbose else failure, flush=True)
    print(f"{options.seeds} seeds, {failures} failed, {time.process_time() - begun:.0f} s of CPU time")
    return int(bool(failures))


sys.exit(main())
