"""Prints the outcomes of generated activations, one per line. It also runs on the previous release.

Usage: activation_outcomes.py FORMAT plain|odd FIRST_SEED COUNT
"""

import asyncio
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[2]))


from support.replicated.generated_activations import outcome_of, program

format, states, first, count = sys.argv[1:]
for seed in range(int(first), int(first) + int(count)):
    print(seed, asyncio.run(outcome_of(program(seed, is_odd=states == "odd"), int(format))))
