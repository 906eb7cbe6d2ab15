"""`python -m tests.lab.screenshot FILE` saves the picture of the Cockpit page that the README shows."""

import sys
import tempfile
from pathlib import Path

from playwright.sync_api import expect

from tests.lab.browser import cockpit_on
from tests.lab.labs import served_lab

SECOND_VOLUME = """hactl volume add home n1:/dev/ubdc n2:/dev/ubdc --witness n3 --storage-network 10.77.2.0/24 \
    --address 10.77.1.51/24 --clients 10.77.1.0/24 --format"""

if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as work, served_lab("screenshot", "debian13") as lab:
        lab.hosts["n1"].sh(SECOND_VOLUME, timeout_s=300)
        with cockpit_on(lab, lab.hosts["n1"], Path(work)) as cockpit:
            expect(cockpit.summary).to_have_text("Nothing is wrong. 2 of 2 volumes are served.")
            cockpit.window.set_viewport_size({"width": 1280, "height": 620})
            cockpit.window.screenshot(path=sys.argv[1])
