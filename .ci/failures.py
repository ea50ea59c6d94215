"""Prints the failure messages of steps in about 30 lines, because a CI service may keep only the end of the output.

    failures.py DIRECTORY STEP...

The output of each step is in DIRECTORY/STEP.copy.
"""

import re
import sys
from pathlib import Path

LINES_MAX = 30
WIDTH_MAX = 400
#: The first line of a failure in Rust's test harness, pytest, Playwright and rustc.
START = re.compile(r"^(?=---- .* stdout ----$|_+ \w{2}.* _+$|  \d+\) \[|error(?:\[E\d+\])?: .*\n +--> )", re.MULTILINE)
#: The line after the last failure.
END = re.compile(r"^(?:failures:$|=+ .* =+$|  \d+ failed$)", re.MULTILINE)


def significant_lines(text):
    return [line.strip() for line in text.splitlines() if line.strip() and "RUST_BACKTRACE" not in line]


def message(failure):
    """Returns the title and the message of a failure, without the test's other output."""
    title, *lines = significant_lines(END.split(failure)[0])
    if title.startswith("_"):
        return [title.strip("_ "), *[line for line in lines if re.match(r"E |\S+\.py:\d+: \w+$", line)]]
    for position, line in enumerate(lines):
        if " panicked at " in line:
            return [title, *lines[position:]]
    return [title, *lines]


def excerpt(output, lines_max):
    """Divides `lines_max` lines among the failures in `output`. Returns its last lines if none is recognised."""
    failures = START.split(output)[1:]
    if not failures:
        return significant_lines(output)[-lines_max:]
    share = max(1, lines_max // len(failures))
    result = []
    for failure in failures[:lines_max]:
        lines = message(failure)
        result += [*lines[: share - 1], " | ".join(lines[share - 1 :])]
    if len(failures) > lines_max:
        result.append(f"and {len(failures) - lines_max} more failures")
    return [line for line in result if line]


if __name__ == "__main__":
    directory, *steps = sys.argv[1:]
    for step in steps:
        print(f"=== {step} FAILED")
        output = Path(directory, f"{step}.copy").read_text(errors="replace")
        for line in excerpt(output, max(1, LINES_MAX // len(steps) - 1)):
            print(line[:WIDTH_MAX])
