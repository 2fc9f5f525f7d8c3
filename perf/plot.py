"""Draws speed-ups over the number of cores as SVG: one small chart for each workload, with logarithmic axes."""

import math
from collections.abc import Mapping
from html import escape

# Speed-up by number of cores.
Curve = Mapping[int, float]

COLUMNS, WIDTH, HEIGHT, HEAD = 4, 240, 200, 56
# The frame of a chart within its cell.
LEFT, RIGHT, TOP, BOTTOM = 44, 220, 30, 166
OWN = 'stroke="#0b62c4" stroke-width="2"'
SEPARATE = 'stroke="#c46a0b" stroke-width="1.5" stroke-dasharray="5 3"'
LINEAR = 'stroke="#888" stroke-dasharray="1 3"'
GRID = 'stroke="#e4e4e4"'


def text(x: float, y: float, words: object, anchor: str = "start", style: str = "") -> str:
    return f'<text x="{x:.1f}" y="{y:.1f}" text-anchor="{anchor}" {style}>{escape(str(words))}</text>'


def line(points: list[tuple[float, float]], style: str) -> str:
    return f'<polyline fill="none" {style} points="{" ".join(f"{x:.1f},{y:.1f}" for x, y in points)}"/>'


def chart(name: str, own: Curve, separate: Curve, powers: range) -> list[str]:
    """`powers`: the powers of two on the vertical axis."""

    def x(cores: float) -> float:
        return LEFT + (RIGHT - LEFT) * math.log2(cores) / math.log2(max(own))

    def y(gain: float) -> float:
        return BOTTOM - (BOTTOM - TOP) * (math.log2(gain) - powers[0]) / (len(powers) - 1)

    parts = [text(LEFT, TOP - 10, name, style='font-weight="bold"')]
    for gain in (2.0**power for power in powers):
        parts += [line([(LEFT, y(gain)), (RIGHT, y(gain))], GRID), text(LEFT - 6, y(gain) + 4, f"{gain:.3g}", "end")]
    parts += [text(x(cores), BOTTOM + 16, cores, "middle") for cores in own]
    for curve, style in (({cores: float(cores) for cores in own}, LINEAR), (separate, SEPARATE), (own, OWN)):
        parts.append(line([(x(cores), y(gain)) for cores, gain in curve.items()], style))
    return parts + [f'<circle cx="{x(cores):.1f}" cy="{y(gain):.1f}" r="2" fill="white" {OWN}/>' for cores, gain in own.items()]


def speed_ups(title: str, charts: Mapping[str, tuple[Curve, Curve]]) -> str:
    """`charts`: by name, the curves of one node and of separate servers. Each begins at one core, and has a further point."""
    gains = [value for curves in charts.values() for curve in curves for point in curve.items() for value in point]
    powers = range(math.floor(math.log2(min(gains))), math.ceil(math.log2(max(gains))) + 1)
    parts = [text(LEFT, 22, title, style='font-size="14"')]
    for index, (label, style) in enumerate((("one node", OWN), ("separate one-core servers", SEPARATE), ("linear", LINEAR))):
        left = LEFT + index * WIDTH
        parts += [line([(left, 42), (left + 28, 42)], style), text(left + 34, 46, label)]
    for index, (name, curves) in enumerate(charts.items()):
        place = f"translate({index % COLUMNS * WIDTH} {HEAD + index // COLUMNS * HEIGHT})"
        parts += [f'<g transform="{place}">', *chart(name, *curves, powers), "</g>"]
    size = f'width="{COLUMNS * WIDTH}" height="{HEAD + math.ceil(len(charts) / COLUMNS) * HEIGHT}"'
    head = f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="11">'
    return "\n".join([head, f'<rect {size} fill="white"/>', *parts, "</svg>\n"])
