"""Installs packages from conda-forge with py-rattler. tests/tools/conda provides the library, and runs this without micromamba."""

import argparse
import asyncio
import os
import sys

import rattler


async def install(prefix: str, specs: list[str], no_deps: bool) -> None:
    records = await rattler.solve(["conda-forge"], specs, virtual_packages=rattler.VirtualPackage.detect())
    if no_deps:
        names = {spec.split("=")[0] for spec in specs}
        records = [record for record in records if record.name.normalized in names]
    await rattler.install(records, prefix, show_progress=False)


parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--no-deps", action="store_true")
parser.add_argument("prefix")
parser.add_argument("specs", nargs="+")
options = parser.parse_args()
try:
    asyncio.run(install(options.prefix, options.specs, options.no_deps))
except Exception as error:  # noqa: BLE001 - the library's errors have no other common base
    print(f"tests/tools/conda: cannot install {' '.join(options.specs)}: {error}", file=sys.stderr, flush=True)
    os._exit(1)
# Python's orderly shutdown sometimes crashes while the library's threads still run.
os._exit(0)
