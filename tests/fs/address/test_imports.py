"""pyroute2 takes about 10 MB, so only hactld may load it among the processes that always run."""

import subprocess
import sys

import pytest


@pytest.mark.parametrize(
    ("module", "expected"),
    [
        ("hactl.daemon.process", True),
        ("nodewatch.__main__", False),
        ("fs.nfs._recorder", False),
        ("hactl.cli.show.status", False),
    ],
)
def test_pyroute2_is_loaded_whole_or_not_at_all(module: str, expected: bool) -> None:
    code = f"import sys, {module}; print('pyroute2' in sys.modules, hasattr(sys.modules.get('pyroute2'), 'IPRoute'))"
    printed = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout
    assert printed.split() == [str(expected)] * 2
