"""Prints the outcomes of generated activations, one per line. It also runs on 0.6.0.

Usage: activation_outcomes.py FORMAT plain|odd FIRST_SEED COUNT
"""

import asyncio
import importlib.util
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[2]))

if importlib.util.find_spec("raftify_ffi._replicated.definition") is None:  # the module paths of 0.6.0
    for folder, module in (("definition", "replicated"), ("machine", "machine")):
        moved = importlib.import_module(f"raftify_ffi._replicated.{module}")
        sys.modules[f"raftify_ffi._replicated.{folder}.{module}"] = moved

from support.replicated.generated_activations import outcome_of, program

format, states, first, count = sys.argv[1:]
for seed in range(int(first), int(first) + int(count)):
    print(seed, asyncio.run(outcome_of(program(seed, is_odd=states == "odd"), int(format))))
