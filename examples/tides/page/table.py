"""Prints an HTML page with the high tide times for the first few days."""

PERIOD = 12.42  # lunar tidal period in hours

print("<!doctype html><title>Tides</title><h1>High water</h1><ul>")
for number in range(14):
    day, hour = divmod(number * PERIOD, 24)
    print(f"<li>day {day + 1:.0f}, {int(hour):02}:{int(hour % 1 * 60):02}")
print("</ul>")
