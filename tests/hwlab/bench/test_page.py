"""docs/measurements.md shows what the benchmark recorded."""

from hwlab.bench import page

RECORD = page.BenchRecord(
    date="2026-01-02",
    commit="abc1234",
    machine="2 cores",
    values={
        "idle node: this build": {"resident, MB": [100, 110, 120]},
        "idle node: last release": {"resident, MB": [100, 100, 100]},
        "kill-primary, 2 of 3 runs valid: this build": {"stall, ms": [600, 800]},
        "kill-primary, 3 of 3 runs valid: last release": {"stall, ms": [1300, 1400, 1500]},
        "nfsd-stopped, 1 of 1 runs valid: this build": {"stall, ms": [400]},
    },
)


def test_a_record_replaces_the_tables_and_keeps_the_text_around_them(tmp_path, monkeypatch):
    monkeypatch.setattr(page, "RECORD", tmp_path / "bench.jsonl")
    monkeypatch.setattr(page, "PAGE", tmp_path / "page.md")
    page.PAGE.write_text(f"before\n{page.BEGIN}old\n{page.END}after\n")
    page.publish(RECORD)
    lines = page.PAGE.read_text().splitlines()
    assert (lines[0], lines[-1], page.newest()) == ("before", "after", RECORD)
    assert "old" not in lines
    assert "| `kill-primary` | 700 (600 to 800) | 1400 (1300 to 1500) | 0.50 | 2 of 3 and 3 of 3 |" in lines
    assert "| `nfsd-stopped` | 400 (400 to 400) | - | - | 1 of 1 |" in lines
    assert "| Memory of all hactl processes (PSS), MB | 110 (100 to 120) | 100 (100 to 100) | 1.10 |" in lines


def test_the_page_shows_the_newest_record():
    text = page.PAGE.read_text()
    assert text == page.with_tables(text, page.newest())
