"""A table of the manual: read from what a program has printed, narrowed, and written as Markdown."""

import dataclasses
import itertools
import re
from collections.abc import Callable, Collection, Mapping

from .records import Record


@dataclasses.dataclass(frozen=True)
class Table:
    title: str
    headings: list[str]
    # The first cell of a row is its name.
    rows: list[list[str]]

    def titled(self, title: str) -> "Table":
        return dataclasses.replace(self, title=title)

    def where(self, is_shown: Callable[[list[str]], bool]) -> "Table":
        return dataclasses.replace(self, rows=list(filter(is_shown, self.rows)))

    def renamed(self, labels: Mapping[str, str]) -> "Table":
        headings = [labels.get(heading, heading) for heading in self.headings]
        return Table(self.title, headings, [[labels.get(name, name), *cells] for name, *cells in self.rows])

    def figures(self, names: Collection[str]) -> list[float]:
        """The numbers in the columns and the rows of these names."""
        cells = [cell for row in self.rows for heading, cell in zip(self.headings[1:], row[1:]) if heading in names or row[0] in names]
        return [float(cell.replace(",", "")) for cell in cells if re.fullmatch(r"[\d,.]+", cell)]

    def markdown(self) -> str:
        # A renderer would take two dollar signs for a formula.
        rows = [[f"`{name}`" if "$" in name else name, *cells] for name, *cells in self.rows]
        lines = ["|" + "".join(f" {cell} |" if cell else " |" for cell in row) for row in [self.headings, *rows]]
        lines.insert(1, "|---|" + "--:|" * (len(self.headings) - 1))
        return "\n".join([f"{self.title}:", "", *lines])


def printed(record: Record) -> list[Table]:
    """The tables that the program has printed with `measure.Table`."""
    tables = []
    title = ""
    for is_table, lines in itertools.groupby(record["tables"], lambda line: line.startswith("|")):
        if is_table:
            headings, _, *rows = ([cell.strip() for cell in line[1:-1].split("|")] for line in lines)
            tables.append(Table(title, headings, rows).renamed({"us": "µs"}))
        else:
            title = list(lines)[-1].strip().replace(", us", ", µs")
    return tables
