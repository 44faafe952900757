"""Increments a counter with the official client and its defaults, once for each line of the standard input.

The arguments are the endpoints, and the environment variable TOKEN is the credential. For each increment, the program
prints a line with the counter's new value, or with the outcome of the error.
"""

import os
import sys

import quorate

with quorate.Client(sys.argv[1:], token=os.environ["TOKEN"]) as client:
    for _ in sys.stdin:
        try:
            print(client.increment("counter"), flush=True)
        except quorate.Error as error:
            print(error.outcome, repr(error), flush=True)
