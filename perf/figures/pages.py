"""Fills the pages' regions from the records. A region lies between `<!-- measured: NAME -->` and `<!-- end -->`."""

import collections
import pathlib
import re
import sys

import measure

from . import bars, headline, records
from .sections import SECTIONS, Section

REGION = re.compile(r"(?<=<!-- measured: )(\S+) -->\n((?:(?!<!--).)*)(?=<!-- end -->)", re.DOTALL)
PLOT = measure.ROOT / "docs/images/comparison.svg"


def outdated() -> dict[pathlib.Path, str]:
    """The new text of each file that differs from what the records give."""
    speed = headline.speed(records.load("deployed") or sys.exit("the README needs the record of deployed"))
    memory = headline.memory(records.load("memory") or sys.exit("the README needs the record of memory"))
    everyday = records.load("everyday") or sys.exit("the README needs the record of everyday")
    regions = {section.name: region(section) for section in SECTIONS} | {"headline": headline.claims(speed, memory, everyday)}
    pages = {path: path.read_text() for path in [measure.ROOT / "README.md", *sorted(measure.ROOT.glob("docs/*.md"))]}
    counts = collections.Counter(name for page in pages.values() for name, _ in REGION.findall(page))
    if wrong := sorted(name for name in {*regions, *counts} if counts[name] != 1 or name not in regions):
        sys.exit(f"these regions are missing, repeated or unknown: {', '.join(wrong)}")
    files = {path: REGION.sub(lambda found: f"{found[1]} -->\n{regions[found[1]] or found[2]}", page) for path, page in pages.items()}
    files[PLOT] = bars.draw([speed.panel(), memory.panel()], headline.servers(memory.record))
    return {path: text for path, text in files.items() if not path.exists() or path.read_text() != text}


def region(section: Section) -> str | None:
    """None if the section has no record. Its region then stays as it is."""
    record = records.load(section.name)
    if record is None:
        return None
    tables = [table.markdown() for table in section.tables(record) if table.rows]
    return "\n\n".join([*tables, records.provenance(section.name, section.program, record)]) + "\n"
