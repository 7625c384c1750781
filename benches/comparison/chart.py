"""Draws the CPU time for one operation as an SVG bar chart."""

from html import escape

from .results import Results, Row, quantity

WIDTH, MARGIN, BARS_LEFT, BARS_WIDTH = 880, 20, 400, 380
BAR_HEIGHT, ROW_GAP, LINE_HEIGHT = 15, 12, 22
# These colors differ also for readers with color blindness, and are visible on both backgrounds.
COLORS = ["#e08a1e", "#8b949e", "#2f81f7", "#1f9e78", "#cc79a7"]
# The chart has its own background, because the theme of a page can differ from that of the browser.
STYLE = """
text { font: 13px system-ui, sans-serif; fill: #1f2328 }
.title { font-weight: 600 }
.value { font-size: 12px }
.background { fill: #ffffff }
@media (prefers-color-scheme: dark) { text { fill: #e6edf3 } .background { fill: #0d1117 } }
"""
TITLE = "CPU time of all agents for one operation. Shorter is better, and each workload has its own scale."


def text(x: float, y: float, content: str, attributes: str = "") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" {attributes}>{escape(content)}</text>'


def bar(x: float, y: float, width: float, program: int) -> str:
    color = COLORS[program % len(COLORS)]
    return f'<rect x="{x}" y="{y}" width="{width:.1f}" height="{BAR_HEIGHT - 3}" fill="{color}"/>'


def bars(row: Row, programs: list[str], top: int) -> list[str]:
    medians = [row.median(program) for program in programs]
    longest = max(median or 0 for median in medians)
    middle = top + len(programs) * BAR_HEIGHT / 2
    shapes = [text(BARS_LEFT - 10, middle + 3, row.label.replace("`", ""), 'text-anchor="end"')]
    for program, median in enumerate(medians):
        y = top + program * BAR_HEIGHT
        width = max(1, BARS_WIDTH * median / longest) if median else 0
        value = "failed" if median is None else quantity(median, row.unit)
        shapes += [bar(BARS_LEFT, y, width, program), text(BARS_LEFT + width + 6, y + 10, value, 'class="value"')]
    return shapes


def svg(results: Results) -> str:
    programs = list(results.versions)
    y = MARGIN + 10
    shapes = [text(MARGIN, y, TITLE, 'class="title"')]
    for program, (name, version) in enumerate(results.versions.items()):
        y += LINE_HEIGHT
        shapes += [bar(MARGIN, y - 10, 12, program), text(MARGIN + 20, y, f"{name} ({version})")]
    y += ROW_GAP
    stage = None
    for row in results.rows:
        if row.is_detail or row.unit not in ("µs", "ms") or row.workload.startswith("agents"):
            continue
        if row.stage != stage:
            stage = row.stage
            shapes.append(text(MARGIN, y + LINE_HEIGHT, stage, 'class="title"'))
            y += LINE_HEIGHT + ROW_GAP
        shapes += bars(row, programs, y)
        y += len(programs) * BAR_HEIGHT + ROW_GAP
    size = f'width="{WIDTH}" height="{y + ROW_GAP}"'
    head = f'<svg xmlns="http://www.w3.org/2000/svg" {size} viewBox="0 0 {WIDTH} {y + ROW_GAP}" role="img">'
    background = f'<rect class="background" {size} rx="6"/>'
    return "\n".join([head, f"<title>{TITLE}</title>", f"<style>{STYLE}</style>", background, *shapes, "</svg>\n"])
