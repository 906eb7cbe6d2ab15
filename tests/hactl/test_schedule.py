from pathlib import Path

from hactl.daemon.schedule import add_node_jobs
from hactl.volume.upkeep.sweep import VOLUME_JOBS
from tests.hactl.api.examples import unstarted_hactld


def test_the_documented_table_has_every_job_with_its_period(tmp_path):
    add_node_jobs(hactld := unstarted_hactld(tmp_path))
    periodic = [job for job in hactld.node.jobs.jobs if not callable(job.every_s)]
    rows = [f"| On the node | {job.purpose.capitalize()} | {job.every_s:g} | |" for job in periodic]
    for job in VOLUME_JOBS:
        rows.append(f"| In the sweep | {job.purpose.capitalize()} a volume | {job.every_s:g} | {job.idle_every_s:g} |")
    documented = (Path(__file__).parents[2] / "docs/internals/scale.md").read_text().splitlines()
    assert [row for row in rows if row not in documented] == []
