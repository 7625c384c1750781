"""Draws the ratios of all rows as an SVG bar chart."""

from html import escape

from .results import Results, Row, number

WIDTH, MARGIN, BARS_LEFT, BARS_WIDTH = 880, 20, 500, 320
BAR_HEIGHT, LINE_HEIGHT = 16, 22
# Largest ratio that is drawn to scale. Larger ones get a bar of the same length.
RATIO_MAX = 1.25
MARKED_RATIOS = (0.5, 1)
# These colors differ also for readers with color blindness, and are visible on both backgrounds.
COLORS = ["#e08a1e", "#2f81f7", "#1f9e78", "#cc79a7"]
# The chart has its own background, because the theme of a page can differ from that of the browser.
STYLE = """
text { font: 12px system-ui, sans-serif; fill: #1f2328 }
.title { font-size: 13px; font-weight: 600 }
.background { fill: #ffffff }
line { stroke: #8b949e; stroke-opacity: 0.5 }
@media (prefers-color-scheme: dark) { text { fill: #e6edf3 } .background { fill: #0d1117 } }
"""


def text(x: float, y: float, content: str, attributes: str = "") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" {attributes}>{escape(content)}</text>'


def bar(x: float, y: float, width: float, program: int) -> str:
    color = COLORS[program % len(COLORS)]
    return f'<rect x="{x}" y="{y}" width="{width:.1f}" height="{BAR_HEIGHT - 4}" fill="{color}"/>'


def width_of(ratio: float) -> float:
    return BARS_WIDTH * min(ratio, RATIO_MAX) / RATIO_MAX


def bars(row: Row, base: str, programs: list[str], top: int) -> list[str]:
    shapes = [text(BARS_LEFT - 10, top + 10, row.label.replace("`", ""), 'text-anchor="end"')]
    for position, program in enumerate(programs):
        y = top + position * BAR_HEIGHT
        ratio = row.ratio(program, base)
        width = max(1, width_of(ratio)) if ratio else 0
        value = "no figure" if ratio is None else number(ratio, 2)
        shapes += [bar(BARS_LEFT, y, width, position), text(BARS_LEFT + width + 6, y + 10, value)]
    return shapes


def stage(title: str, rows: list[Row], base: str, programs: list[str], top: int) -> tuple[list[str], int]:
    """Returns the shapes of a stage, and the position at which they end."""
    first = top + LINE_HEIGHT + 10
    row_height = len(programs) * BAR_HEIGHT
    end = first + len(rows) * row_height
    shapes = [text(MARGIN, top + LINE_HEIGHT, title, 'class="title"')]
    for ratio in MARKED_RATIOS:
        x = BARS_LEFT + width_of(ratio)
        shapes.append(text(x, top + LINE_HEIGHT, f"{ratio:g}", 'text-anchor="middle"'))
        shapes.append(f'<line x1="{x:.0f}" y1="{first - 4}" x2="{x:.0f}" y2="{end}"/>')
    for position, row in enumerate(rows):
        shapes += bars(row, base, programs, first + position * row_height)
    return shapes, end


def svg(results: Results) -> str:
    base, *others = results.versions
    programs = others or [base]
    title = f"Cost relative to {results.versions[base]}. Shorter is better."
    y = MARGIN + 10
    shapes = [text(MARGIN, y, title, 'class="title"')]
    for position, program in enumerate(programs):
        y += LINE_HEIGHT
        shapes += [bar(MARGIN, y - 10, 12, position), text(MARGIN + 20, y, f"{program} ({results.versions[program]})")]
    # Rates are left out, because a higher one is better.
    rows = [row for row in results.rows if not row.is_detail and not row.unit.startswith("/")]
    for name in dict.fromkeys(row.stage for row in rows):
        drawn, y = stage(name, [row for row in rows if row.stage == name], base, programs, y)
        shapes += drawn
    size = f'width="{WIDTH}" height="{y + MARGIN}"'
    head = f'<svg xmlns="http://www.w3.org/2000/svg" {size} viewBox="0 0 {WIDTH} {y + MARGIN}" role="img">'
    background = f'<rect class="background" {size} rx="6"/>'
    shapes = [head, f"<title>{escape(title)}</title>", f"<style>{STYLE}</style>", background, *shapes, "</svg>\n"]
    return "\n".join(shapes)
