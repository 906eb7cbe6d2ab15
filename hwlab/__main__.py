"""`python -m hwlab` is `hwlab`."""

from hwlab.cli import main

if __name__ == "__main__":
    main()
