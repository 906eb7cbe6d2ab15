"""Prints the deleted files that a volume's clients have open. It is a separate process, because that can block."""

import json
import sys

from fs.health._deleted_files import collect

if __name__ == "__main__":
    print(json.dumps(collect(sys.argv[1])))
