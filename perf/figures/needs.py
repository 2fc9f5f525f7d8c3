"""What a section needs of the machine: peers, programs, modules and data sets."""

import importlib.util
import os
import re
import shutil
from collections.abc import Mapping

import contest
import measure

from .sections import Section

PEERS = dict(peer.split("=", 1) for peer in contest.PEERS)


def inputs(section: Section) -> list[str]:
    """The names of the paths in the section's command."""
    return re.findall(r"\{(.+?)\}", section.command)


def missing(section: Section, paths: Mapping[str, str]) -> list[str]:
    absent = [f"--with {name}=PATH" for name in inputs(section) if not os.path.exists(paths.get(name, ""))]
    return absent + [need for need in section.needs.split() if not is_met(need)]


def is_met(need: str) -> bool:
    """`need`: `peers`, `root`, `python:PACKAGE`, a path in the project, or a program."""
    if need == "peers":
        return all(map(shutil.which, PEERS.values()))
    if need == "root":
        return os.geteuid() == 0
    if need.startswith("python:"):
        return importlib.util.find_spec(need.removeprefix("python:")) is not None
    return (measure.ROOT / need).exists() if "/" in need else shutil.which(need) is not None
