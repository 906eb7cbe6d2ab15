"""Runs `hactl` with the arguments in each line on stdin, and prints its exit code and output as a line of JSON.

Runs on a node. It calls the entry point of the installed command within this process, because starting Python takes a
second in a guest. It ends without an answer if hactl is not installed, or is no longer the code that it has loaded.
"""

import contextlib
import importlib
import io
import json
import os
import sys
import traceback


def run(arguments: "list[str]") -> "tuple[object, str, str]":
    """The exit code, the standard output and the standard error of the command."""
    command = importlib.import_module("hactl.cli.main").main
    output, errors = io.StringIO(), io.StringIO()
    status: object = 0
    with contextlib.redirect_stdout(output), contextlib.redirect_stderr(errors):
        try:
            command(arguments, prog_name="hactl")
        except SystemExit as end:
            status = end.code or 0
        except Exception:
            traceback.print_exc()
            status = 1
    return status, output.getvalue(), errors.getvalue()


def installation(modules: str) -> "tuple[int, int]":
    """Changes whenever the package is installed or replaced."""
    found = os.stat(f"{modules}/hactl/__init__.py")
    return found.st_ino, found.st_ctime_ns


def main(modules: str) -> None:
    sys.path[0] = modules
    loaded = installation(modules)
    for line in sys.stdin:
        if installation(modules) != loaded:
            return
        print(json.dumps(run(json.loads(line))), flush=True)


if __name__ == "__main__":
    main(sys.argv[1])
