"""hactld: `process.py` starts it, `parts.py` connects its parts, and `service.py` runs them."""
