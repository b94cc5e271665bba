"""A simple model of the lunar tide."""

import math
import time

PERIOD = 44714  # seconds


def height(now=None):
    """Returns the height above mean sea level in metres."""
    now = time.time() if now is None else now
    return 1.5 * math.cos(2 * math.pi * now / PERIOD)


def is_rising(now=None):
    now = time.time() if now is None else now
    return height(now + 1) > height(now)
