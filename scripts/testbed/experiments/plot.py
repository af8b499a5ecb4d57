"""Draws connections per endpoint over time as SVG: one panel per balancer, one line per endpoint."""

import html

WIDTH, HEIGHT, MARGIN, LEGEND = 420, 260, 48, 24
COLOURS = ["#1b6ca8", "#d1495b", "#2e933c", "#edae49", "#6a4c93", "#00798c", "#8d5524", "#5f6b6d", "#b5179e", "#33658a"]


def draw(path, title, panels):
    """Each panel is (label, {unix ms: {endpoint: count}}). All panels have the same axes, so that they can be compared."""
    panels = [(label, series) for label, series in panels if series]
    if not panels:
        return
    top = max(max(row.values()) for _, series in panels for row in series.values()) or 1
    span = max(max(series) - min(series) for _, series in panels) or 1
    width = len(panels) * WIDTH
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {HEIGHT + LEGEND}" font-family="sans-serif" font-size="11">',
        f'<rect width="{width}" height="{HEIGHT + LEGEND}" fill="#fff"/>',
        f'<text x="{MARGIN}" y="16" font-size="13">{html.escape(title)}</text>',
    ]
    for index, (label, series) in enumerate(panels):
        parts.append(f'<g transform="translate({index * WIDTH},{LEGEND})">{panel(label, series, top, span)}</g>')
    parts.append("</svg>\n")
    path.write_text("\n".join(parts), encoding="utf-8")


def panel(label, series, top, span):
    right, bottom = WIDTH - 16, HEIGHT - 28
    start = min(series)

    def place(at, count):
        x = MARGIN + (at - start) / span * (right - MARGIN)
        return f"{x:.1f},{bottom - count / top * (bottom - 24):.1f}"

    parts = [f'<text x="{MARGIN}" y="14">{html.escape(label)}</text>']
    for share in (0, 0.25, 0.5, 0.75, 1):
        y = bottom - share * (bottom - 24)
        parts.append(f'<line x1="{MARGIN}" x2="{right}" y1="{y:.1f}" y2="{y:.1f}" stroke="#ddd"/>')
        parts.append(f'<text x="{MARGIN - 4}" y="{y + 4:.1f}" text-anchor="end">{share * top:.0f}</text>')
        x = MARGIN + share * (right - MARGIN)
        parts.append(f'<text x="{x:.1f}" y="{bottom + 16}" text-anchor="middle">{share * span / 1000:.1f} s</text>')
    # A panel can show only a few hundred points.
    times = list(series)[:: max(1, len(series) // 400)]
    for index, endpoint in enumerate(sorted(series[start])):
        points = " ".join(place(at, series[at][endpoint]) for at in times)
        colour = COLOURS[index % len(COLOURS)]
        parts.append(f'<polyline fill="none" stroke="{colour}" points="{points}"><title>{endpoint}</title></polyline>')
    return "\n".join(parts)
