"""Draws the bar charts of the benchmarks page as SVG."""

from html import escape

WIDTH, MARGIN, BAR_LEFT, BAR_WIDTH, ROW = 720, 16, 196, 370, 20
OWN_COLOR, PEER_COLOR = "#0b7a8c", "#a9b2bc"


def text(x, y, content, attributes=""):
    return f'<text x="{x:.0f}" y="{y}" {attributes}>{escape(content)}</text>'


def chart(groups):
    """Draws groups of `(title, hint, bars)`. A bar is `(name, value, label)`, and Shoal's comes
    first. Each group has its own linear scale that starts at zero."""
    shapes, y = [], 4
    for title, hint, bars in groups:
        y += ROW + 4
        shapes.append(text(MARGIN, y, title, 'font-weight="600"'))
        shapes.append(text(WIDTH - MARGIN, y, hint, 'text-anchor="end" font-size="11" fill="#59636e"'))
        longest = max(value for _, value, _ in bars) or 1
        for index, (name, value, label) in enumerate(bars):
            y += ROW
            width, color = max(value / longest * BAR_WIDTH, 1), PEER_COLOR if index else OWN_COLOR
            shapes += [
                text(BAR_LEFT - 8, y, name, 'text-anchor="end"'),
                f'<rect x="{BAR_LEFT}" y="{y - 11}" width="{width:.1f}" height="14" fill="{color}"/>',
                text(BAR_LEFT + width + 6, y, label),
            ]
        y += 6
    size = f'width="{WIDTH}" height="{y + 10}"'
    # The background keeps the text readable on a dark page.
    head = (
        f'<svg xmlns="http://www.w3.org/2000/svg" {size} viewBox="0 0 {WIDTH} {y + 10}" '
        f'font-family="sans-serif" font-size="12" fill="#1f2328">\n<rect {size} rx="6" fill="#fff"/>'
    )
    return "\n".join([head, *shapes, "</svg>\n"])
