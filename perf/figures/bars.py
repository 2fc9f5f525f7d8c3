"""Draws panels of grouped bars as SVG. The picture has its own background, since a page's theme need not be the browser's."""

import dataclasses
from collections.abc import Mapping, Sequence

from plot import text

PANEL_WIDTH = 440
HEIGHT = 216
MARGIN = 16
BASELINE = 150
BAR_HEIGHT_MAX = 96
BAR_WIDTH = 28
STYLE = """<style>
.card { fill: #fff; stroke: #d0d7de } text { fill: #1f2328 } .note { fill: #59636e; font-size: 10px }
.s0 { fill: #0b62c4 } .s1 { fill: #d9822b } .s2 { fill: #9aa4af }
@media (prefers-color-scheme: dark) {
  .card { fill: #161b22; stroke: #3d444d } text { fill: #e6edf3 } .note { fill: #aab3bd } .s0 { fill: #58a6ff } .s2 { fill: #768390 }
}
</style>"""


@dataclasses.dataclass(frozen=True)
class Panel:
    title: str
    # By label, a figure for each series.
    groups: Mapping[str, Sequence[float]]
    source: str


def draw(panels: Sequence[Panel], series: Sequence[str]) -> str:
    width = PANEL_WIDTH * len(panels)
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" viewBox="0 0 {width} {HEIGHT}" font-family="sans-serif" font-size="12">',
        STYLE,
        f'<rect class="card" x="0.5" y="0.5" width="{width - 1}" height="{HEIGHT - 1}" rx="6"/>',
    ]
    for index, panel in enumerate(panels):
        parts += [f'<g transform="translate({index * PANEL_WIDTH})">', *chart(panel), "</g>"]
    for index, name in enumerate(series):
        left = MARGIN + 110 * index
        parts += [bar(index, left, HEIGHT - 10, 11, 11), text(left + 16, HEIGHT - 11, name)]
    parts.append(text(PANEL_WIDTH + MARGIN, HEIGHT - 11, f"1 = the better of {' and '.join(series[1:])} in each test"))
    return "\n".join([*parts, "</svg>\n"])


def chart(panel: Panel) -> list[str]:
    scale = BAR_HEIGHT_MAX / max(map(max, panel.groups.values()))
    step = (PANEL_WIDTH - 2 * MARGIN) / len(panel.groups)
    parts = [text(MARGIN, 24, panel.title, style='font-size="14" font-weight="bold"')]
    for group, (label, figures) in enumerate(panel.groups.items()):
        start = MARGIN + group * step
        parts.append(text(start + BAR_WIDTH * len(figures) / 2, BASELINE + 15, label, "middle"))
        for index, figure in enumerate(figures):
            left = start + index * BAR_WIDTH
            style = 'class="note"' if index else 'font-size="11" font-weight="bold"'
            parts.append(bar(index, left + 1, BASELINE, BAR_WIDTH - 2, figure * scale))
            parts.append(text(left + BAR_WIDTH / 2, BASELINE - figure * scale - 4, f"{figure:.2f}", "middle", style))
    return [*parts, text(MARGIN, BASELINE + 33, panel.source, style='class="note"')]


def bar(series: int, left: float, bottom: float, width: float, height: float) -> str:
    return f'<rect class="s{series}" x="{left:.1f}" y="{bottom - height:.1f}" width="{width}" height="{height:.1f}"/>'
