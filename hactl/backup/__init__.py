"""Backups with restic, and copies at a second site. Each run is a process of its own, which `__main__.py` begins.

`steps.py` decides what is due, `schedule.py` starts and ends the runs in hactld, and `run.py` carries the steps out.
"""
