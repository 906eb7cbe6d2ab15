"""Adds the files that are not Python to the wheel. pip puts them into share/hactl of the environment."""

from pathlib import Path

from setuptools import setup

shared = {"share/hactl": ["CHANGELOG.md", "README.md"]}
for path in sorted(path for folder in ("deploy", "docs", "records") for path in Path(folder).rglob("*")):
    if path.is_file() and "__pycache__" not in path.parts:
        shared.setdefault(f"share/hactl/{path.parent}", []).append(str(path))

setup(data_files=list(shared.items()))
