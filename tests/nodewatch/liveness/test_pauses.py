"""The real-time clock shows pauses that the kernel's clocks have missed."""

import pytest

from nodewatch.liveness._pauses import LOOK_MS, PauseDetector, detector


def verdicts(start_ms, *steps):
    """Each step is how far the kernel's clock and the true time advance."""
    clocks = {"kernel": 0, "true": start_ms}
    watch = PauseDetector(lambda: clocks["true"] // 1000, lambda: clocks["kernel"])
    found = [watch.paused()]
    for kernel_ms, true_ms in steps:
        clocks["kernel"] += kernel_ms
        clocks["true"] += true_ms
        found.append(watch.paused())
    return found


@pytest.mark.parametrize("phase_ms", range(0, 1000, 37))
def test_a_pause_of_two_seconds_is_noticed_once(phase_ms):
    assert verdicts(phase_ms, (LOOK_MS, LOOK_MS + 2000), (LOOK_MS, LOOK_MS)) == [False, True, False]


@pytest.mark.parametrize("phase_ms", range(0, 1000, 37))
def test_running_clocks_short_pauses_and_a_step_back_are_no_pause(phase_ms):
    steps = [(LOOK_MS, LOOK_MS)] * 100 + [(60_000, 60_000), (LOOK_MS, 900), (LOOK_MS, -5000)]
    assert not any(verdicts(phase_ms, *steps))


@pytest.mark.parametrize(
    ("name", "flags", "used"),
    [
        ("rtc_cmos 00:05", "fpu hypervisor", True),
        ("rtc-pl031 9010000.pl031", "", True),
        ("rtc_cmos 00:05", "fpu", False),
        ("rtc-efi rtc-efi.0", "fpu hypervisor", False),
    ],
)
def test_only_an_emulated_clock_is_read(tmp_path, name, flags, used):
    for file, text in (("name", name), ("since_epoch", "100\n"), ("cpuinfo", f"flags : {flags}\n")):
        (tmp_path / file).write_text(text)
    found = detector(tmp_path, tmp_path / "cpuinfo")
    assert (found is not None) is used
    if found is not None:
        assert not found.paused()
        (tmp_path / "since_epoch").write_text("9000\n")
        assert found.paused()
        (tmp_path / "since_epoch").write_text("")
        assert not found.paused()
