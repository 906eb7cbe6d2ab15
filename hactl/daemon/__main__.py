"""`python -m hactl.daemon`."""

from fs._imports import defer_initialization

if __name__ == "__main__":
    defer_initialization("pyroute2")
    from hactl.daemon.process import main

    main()
