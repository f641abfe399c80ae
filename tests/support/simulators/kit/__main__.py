"""The command line: `python -m support.simulators.kit --seeds 20000`."""

import argparse
import gc
import sys
import time
import traceback
from contextlib import nullcontext

from .cases import CASES, keep, load
from .known_faults import KNOWN_FAULTS, put_back
from .run import WORKLOADS, SeedFailed, profiles, run


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m support.simulators.kit", description="Simulate the kit.")
    parser.add_argument("--first", type=int, default=0, help="the first seed")
    parser.add_argument("--seeds", type=int, default=1000, help="the number of seeds")
    parser.add_argument(
        "--workload", choices=sorted({one.__name__ for one in WORKLOADS}), help="run only the seeds of this workload"
    )
    parser.add_argument("--case", metavar="NAME", help="replay a regression case instead of seeds")
    parser.add_argument("--keep", metavar="NAME", help="save the first failure as a regression case, and stop")
    parser.add_argument("--verbose", action="store_true", help="print every command and fault")
    parser.add_argument("--fault", choices=KNOWN_FAULTS, help="put a known fault back")
    options = parser.parse_args()
    chosen = profiles(options.first, options.seeds, options.workload)
    runs, failures, begun = 0, 0, time.process_time()
    gc.freeze()
    with put_back(options.fault) if options.fault else nullcontext():
        for profile in [load(CASES / f"{options.case}.json")] if options.case else chosen:
            runs += 1
            try:
                run(profile, is_verbose=options.verbose)
            except SeedFailed as failure:
                failures += 1
                print(traceback.format_exc() if options.verbose else failure, flush=True)
                if options.keep:
                    print(f"saved {keep(profile, options.keep)}")
                    break
    print(f"{runs} seeds, {failures} failed, {time.process_time() - begun:.0f} s of CPU time")
    return int(bool(failures))


sys.exit(main())
