"""Backups with restic, and copies at a second site. Each run is a process of its own, which `__main__.py` begins.

hactld imports only `settings.py` and `progress.py`. `hactl/backup/driver.py` starts and ends the runs.
"""
