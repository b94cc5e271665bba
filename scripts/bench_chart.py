"""Draws the bar charts and timelines of the benchmarks page as SVG."""

from html import escape

WIDTH, MARGIN, BAR_LEFT, BAR_WIDTH, ROW = 720, 16, 196, 370, 20
OWN_COLOR, PEER_COLOR = "#0b7a8c", "#a9b2bc"
HINT = 'font-size="11" fill="#59636e"'
LANE_LEFT, LANE_WIDTH, LANE = 124, 570, 15
PHASE_COLORS = {
    "build": "#8250df",
    "push": "#d86bb3",
    "submit": "#59636e",
    "fetch and unpack": "#e39b1b",
    "stop": "#cf222e",
    "create container": "#79b8f3",
    "run until healthy or done": OWN_COLOR,
}


def text(x, y, content, attributes=""):
    return f'<text x="{x:.0f}" y="{y}" {attributes}>{escape(content)}</text>'


def rectangle(x, y, width, height, color):
    return f'<rect x="{x:.1f}" y="{y}" width="{width:.1f}" height="{height}" fill="{color}"/>'


def document(shapes, height):
    size = f'width="{WIDTH}" height="{height}"'
    # The background keeps the text readable on a dark page.
    head = (
        f'<svg xmlns="http://www.w3.org/2000/svg" {size} viewBox="0 0 {WIDTH} {height}" '
        f'font-family="sans-serif" font-size="12" fill="#1f2328">\n<rect {size} rx="6" fill="#fff"/>'
    )
    return "\n".join([head, *shapes, "</svg>\n"])


def chart(groups):
    """Draws groups of `(title, hint, bars)`. A bar is `(name, value, label)`, and Shoal's comes
    first. Each group has its own linear scale that starts at zero."""
    shapes, y = [], 4
    for title, hint, bars in groups:
        y += ROW + 4
        shapes.append(text(MARGIN, y, title, 'font-weight="600"'))
        shapes.append(text(WIDTH - MARGIN, y, hint, f'text-anchor="end" {HINT}'))
        longest = max(value for _, value, _ in bars) or 1
        for index, (name, value, label) in enumerate(bars):
            y += ROW
            width, color = max(value / longest * BAR_WIDTH, 1), PEER_COLOR if index else OWN_COLOR
            shapes += [
                text(BAR_LEFT - 8, y, name, 'text-anchor="end"'),
                rectangle(BAR_LEFT, y - 11, width, 14, color),
                text(BAR_LEFT + width + 6, y, label),
            ]
        y += 6
    return document(shapes, y + 10)


def timeline(title, runs):
    """Draws runs of `(label, seconds, spans)` on one time axis. A span is `(lane, phase, start, end)`,
    in seconds. Each run is cut off at its `seconds`."""
    longest = max(seconds for _, seconds, _ in runs)
    scale = LANE_WIDTH / longest
    shapes, y = [text(MARGIN, ROW + 4, title, 'font-weight="600"')], ROW + 4
    phases = set()

    for label, seconds, spans in runs:
        visible = [span for span in spans if span[2] < seconds]
        phases |= {phase for _, phase, _, _ in visible}
        y += ROW + 6
        shapes.append(text(MARGIN, y, label, 'font-weight="600"'))
        for lane in sorted({span[0] for span in visible}):
            y += LANE
            shapes.append(text(MARGIN, y, lane, 'font-size="11"'))
            shapes.append(rectangle(LANE_LEFT, y - 10, seconds * scale, LANE - 3, "#eef1f4"))
            for _, phase, start, end in (span for span in visible if span[0] == lane):
                width = max((min(end, seconds) - start) * scale, 1)
                shapes.append(rectangle(LANE_LEFT + start * scale, y - 10, width, LANE - 3, PHASE_COLORS[phase]))

    shapes += time_axis(y + 8, longest, scale)
    shapes += legend(y + 48, phases)
    return document(shapes, y + 60)


def time_axis(y, seconds, scale):
    step = next(step for step in (1, 2, 5, 10, 20, 60, 600) if seconds / step <= 12)
    yield rectangle(LANE_LEFT, y, LANE_WIDTH, 1, PEER_COLOR)
    for second in range(0, int(seconds) + 1, step):
        yield rectangle(LANE_LEFT + second * scale, y, 1, 4, PEER_COLOR)
        yield text(LANE_LEFT + second * scale, y + 16, f"{second} s", f'text-anchor="middle" {HINT}')


def legend(y, phases):
    x = MARGIN
    for phase in (phase for phase in PHASE_COLORS if phase in phases):
        yield rectangle(x, y - 9, 10, 10, PHASE_COLORS[phase])
        yield text(x + 14, y, phase, HINT)
        x += 28 + 5.8 * len(phase)
