"""`make bench-stress`: figures beside their goals.

make bench-stress BENCH="[--full] [half_load] [failover] [restart] [catching_up] [starting] [idle] [many] [clients] [snapshots] [digests]"
make bench-stress BENCH="[--cases PATTERNS] [--secs N] [--jobs N] overload|slow_leader|healthy"
make bench-stress BENCH="[--election-timeout SECONDS] [--kills N] silent_leader"
"""

import argparse
import sys
from collections.abc import Callable
from functools import partial

from builds import require_optimised_build
from cluster import OUT
from turns import positive

from . import (
    catching_up,
    clients,
    digests,
    failover,
    half_load,
    healthy,
    idle,
    many,
    overload,
    restart,
    silent_leader,
    slow_leader,
    snapshots,
    starting,
)
from .degraded.cases import Options
from .report import Report

SCENARIOS: dict[str, Callable[..., None]] = {
    "half_load": half_load.run,
    "failover": failover.run,
    "restart": restart.run,
    "catching_up": catching_up.run,
    "starting": starting.run,
    "idle": idle.run,
    "many": many.run,
    "clients": clients.run,
    "snapshots": snapshots.run,
    "digests": digests.run,
    "overload": overload.run,
    "slow_leader": slow_leader.run,
    "silent_leader": silent_leader.run,
    "healthy": healthy.run,
}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--full", action="store_true", help="as long and as large as the goals say; else a quick form")
    parser.add_argument("scenarios", nargs="*", metavar="SCENARIO", help=f"some of {', '.join(SCENARIOS)}")
    parser.add_argument(
        "--kills",
        type=positive,
        help="of each cluster in `failover` and `silent_leader`; by default 5, or 100 with --full",
    )
    parser.add_argument("--election-timeout", type=float, default=0.2, help="in `silent_leader`; by default 0.2 s")
    cases = parser.add_argument_group("options of `overload`, `slow_leader` and `healthy`")
    cases.add_argument("--cases", type=lambda text: text.split(","), help="names or patterns, such as 'sql-*,etcd-*'")
    cases.add_argument("--secs", type=positive, help="of each case's measurement")
    cases.add_argument(
        "--jobs", type=positive, help="how many cases run at the same time; by default 1, or 2 in `healthy`"
    )
    args = parser.parse_args()
    if unknown := set(args.scenarios) - set(SCENARIOS):
        parser.error(f"there is no scenario {', '.join(sorted(unknown))}")
    report = Report(OUT / "stress.jsonl")
    options = Options(args.cases, args.secs, args.jobs)
    scenarios = {
        **SCENARIOS,
        "failover": partial(failover.run, kills=args.kills),
        "overload": partial(overload.run, options=options),
        "slow_leader": partial(slow_leader.run, options=options),
        "healthy": partial(healthy.run, options=options),
        "silent_leader": partial(
            silent_leader.run, options=options, election_timeout=args.election_timeout, stops=args.kills
        ),
    }
    for name in args.scenarios or scenarios:
        scenarios[name](report, not args.full)
    return 0


if __name__ == "__main__":
    require_optimised_build()
    sys.exit(main())
