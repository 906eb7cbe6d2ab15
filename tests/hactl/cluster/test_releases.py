import asyncio

import pytest

from hactl import __version__
from hactl.cluster.releases import Releases
from hactl.file_thread import FileThread

NODES = ("n1", "n2", "n3")


def test_a_node_counts_with_the_release_that_it_last_reported_also_after_a_restart(tmp_path):
    async def started(**reports):
        releases = Releases(tmp_path / "releases.json", FileThread(), "n1")
        for node, version in reports.items():
            releases.note(node, version)
        await releases.store()
        return releases.differing(NODES)

    assert asyncio.run(started(n2="0.5.0")) == {"n2": "0.5.0", "n3": ""}
    assert asyncio.run(started(n3=__version__)) == {"n2": "0.5.0"}
    assert asyncio.run(started(n2=__version__)) == {}
    assert asyncio.run(started()) == {}
    assert asyncio.run(started(n3="0.5.0")) == {"n3": "0.5.0"}


@pytest.mark.parametrize("text", ["", "[]", '{"n2": 5}'])
def test_a_damaged_file_makes_no_node_count_as_upgraded(tmp_path, text):
    (tmp_path / "releases.json").write_text(text)
    assert Releases(tmp_path / "releases.json", FileThread(), "n1").differing(NODES) == {"n2": "", "n3": ""}
