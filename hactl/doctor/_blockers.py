"""Prints what would keep each volume busy. It is a separate process, because reading /proc can block."""

import json

from fs.health._blockers import collect

if __name__ == "__main__":
    print(json.dumps(collect()))
