"""Generates the reference from the code. `make reference` runs it, and tests/test_reference.py compares the result.

settings.toml and json.toml describe the settings and the JSON fields. Help texts, metrics and alerts describe
themselves. A setting, field or exit code without a description is an error.
"""
