"""hactl: the daemon, the recovery controller and the command line."""

__version__ = "0.4.2.dev0"
