"""Prints the dependencies in pyproject.toml as a requirements file, including the named extras.

pip could read them itself, but it rejects a project directory when it checks hashes.
"""

import argparse
import tomllib
from pathlib import Path


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("extras", nargs="*")
    parser.add_argument("--all-extras", action="store_true")
    arguments = parser.parse_args()

    project = tomllib.loads(Path("pyproject.toml").read_text(encoding="utf-8"))["project"]
    optional = project["optional-dependencies"]
    print(*project["dependencies"], sep="\n")
    for extra in optional if arguments.all_extras else arguments.extras:
        print(*optional[extra], sep="\n")


if __name__ == "__main__":
    main()
