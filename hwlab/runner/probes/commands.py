"""Runs `hactl` with the arguments in each line on stdin, and reports its exit code and output.

Runs on a node. It calls the entry point of the installed command within this process, because starting Python takes a
second in a guest and would delay a failover that is in progress.
"""

import contextlib
import importlib
import io
import json
import sys
import traceback

from hwlab.scripts.events import report


def run(*arguments: str) -> "tuple[object, str]":
    """The exit code and the output of the command."""
    command = importlib.import_module("hactl.cli.main").main
    output = io.StringIO()
    status: object = 0
    with contextlib.redirect_stdout(output), contextlib.redirect_stderr(output):
        try:
            command(list(arguments), prog_name="hactl")
        except SystemExit as end:
            status = end.code or 0
        except Exception:
            traceback.print_exc()
            status = 1
    return status, output.getvalue()


def main(modules: str) -> None:
    sys.path.insert(0, modules)
    run("status", "--help")  # Imports the modules of the command.
    report("started")
    for line in sys.stdin:
        status, output = run(*line.split())
        report("checked", status=status, output=output)


if __name__ == "__main__":
    main(**json.loads(sys.argv[1]))
