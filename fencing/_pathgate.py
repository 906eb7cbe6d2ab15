"""`python3 -m fencing._pathgate`, as the manual of release e040837 has it."""

import runpy

if __name__ == "__main__":
    runpy.run_module("fencing.devices._pathgate", run_name="__main__")
