"""Prints a message when the tide turns."""

import time

import tide

before = None
while True:
    rising = tide.is_rising()
    if rising != before:
        print("the water rises" if rising else "the water falls")
    before = rising
    time.sleep(1)
