"""pyroute2 takes about 10 MB, so only hactld may load it among the processes that always run."""

import subprocess
import sys

import pytest


@pytest.mark.parametrize(
    ("module", "expected"),
    [
        ("hactl.daemon", True),
        ("nodewatch.__main__", False),
        ("fs.nfs._recorder", False),
        ("hactl.cli.show.status", False),
    ],
)
def test_pyroute2_is_loaded_whole_or_not_at_all(module: str, expected: bool) -> None:
    code = f"import sys, {module}; print('pyroute2' in sys.modules, hasattr(sys.modules.get('pyroute2'), 'IPRoute'))"
    printed = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout
    assert printed.split() == [str(expected)] * 2


def test_hactld_loads_the_services_of_nfs3_only_for_a_volume_that_has_it() -> None:
    code = "import sys, hactl.daemon; print('fs.nfs.v3._absent' in sys.modules, 'fs.nfs.v3.rpc' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", code], capture_output=True, check=True).stdout == b"True False\n"
