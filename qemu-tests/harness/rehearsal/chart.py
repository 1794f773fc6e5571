"""Draws the availability of each service as SVG."""

LEFT, WIDTH, TOP, ROW = 90, 760, 125, 24
SHORTEST_PAUSE_S = 3


def text(x, y, content, attributes=""):
    return f'<text x="{x:.0f}" y="{y}" {attributes}>{content}</text>'


def bar(left, right, y, colour):
    return f'<rect x="{left:.1f}" y="{y}" width="{right - left:.1f}" height="{ROW - 6}" fill="{colour}"/>'


def chart(events, probes):
    """Each event has a column of the same width, with its duration below."""
    column, bottom = WIDTH / len(events), TOP + ROW * len(probes)
    parts = [text(LEFT - 8, TOP + row * ROW + 14, name, 'text-anchor="end"') for row, name in enumerate(probes)]
    parts += [text(LEFT - 8, bottom + 12, "minutes", 'text-anchor="end"')]
    parts += [text(LEFT, bottom + 38, f"Dark: a client waited {SHORTEST_PAUSE_S} s or more for a success.")]
    for number, (name, start, end) in enumerate(events):
        left, scale = LEFT + number * column, (column - 4) / (end - start)
        middle = left + column / 2
        parts += [text(middle, TOP - 8, name, f'transform="rotate(-45 {middle:.0f} {TOP - 8})"')]
        parts += [text(middle, bottom + 12, f"{(end - start) / 60:.1f}", 'text-anchor="middle"')]
        for row, probe in enumerate(probes.values()):
            parts += [bar(left, left + column - 4, TOP + row * ROW, "#bfe3c6")]
            parts += [
                bar(left + (since - start) * scale, left + (until - start) * scale, TOP + row * ROW, "#a4161a")
                for since, until in probe.pauses(start, end)
                if until - since >= SHORTEST_PAUSE_S
            ]
    return "\n".join([
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {LEFT + WIDTH + 70} {bottom + 50}"',
        ' font-family="sans-serif" font-size="12"><rect width="100%" height="100%" fill="white"/>', *parts, "</svg>\n",
    ])
