"""Runs `raftify_cli archive run` with a driver's command line, until its stdin is closed."""

import argparse
import os
import signal
import sys
import threading

from raftify_ffi import cli


def stop_at_end_of_input() -> None:
    while os.read(0, 1024):
        pass
    os.kill(os.getpid(), signal.SIGTERM)


parser = argparse.ArgumentParser()
for option in ("--id", "--peers", "--dir"):
    parser.add_argument(option, required=True)
args = parser.parse_args()
addrs = ",".join(peer.partition("=")[2] for peer in args.peers.split(","))
threading.Thread(target=stop_at_end_of_input, daemon=True).start()
sys.exit(cli.run(["archive", "run", addrs, args.dir, "--keep", "30s"]))
