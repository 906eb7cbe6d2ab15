from collections.abc import Iterator

import pytest

from .fast import shortcuts


@pytest.fixture(autouse=True, scope="module")
def take_shortcuts() -> Iterator[None]:
    """A module outside this directory gets the same by importing this fixture."""
    with shortcuts():
        yield
