"""The served address: given, taken, defended, and announced to clients."""

import importlib.util
import sys

# Only pyroute2's messages are used. Its own `__init__` loads all the rest, a database and a shell among it: 7 MB
# of hactld's memory. So the package is there without having run that.
if "pyroute2" not in sys.modules and (_found := importlib.util.find_spec("pyroute2")):
    sys.modules["pyroute2"] = importlib.util.module_from_spec(_found)
