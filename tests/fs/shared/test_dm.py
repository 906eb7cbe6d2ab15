"""The answers of device-mapper, laid out as `retrieve_status` in drivers/md/dm-ioctl.c does."""

import pytest

from fs.shared import _dm


@pytest.mark.parametrize("paths", [2, 60, 1000])
def test_the_status_of_a_multipath_device_is_complete_with_any_number_of_paths(monkeypatch, paths):
    words = " ".join(f"8:{number} A 0 0 1" for number in range(paths))

    def answer(control, request, buffer):
        header = list(_dm._HEADER.unpack_from(buffer))
        data = _dm._TARGET.pack(0, 100, 0, 0, b"multipath") + words.encode() + b"\0"
        if len(data) > header[3] - header[4]:
            header[7] |= _dm._BUFFER_FULL
        else:
            buffer[header[4] : header[4] + len(data)] = data
        _dm._HEADER.pack_into(buffer, 0, *header)

    monkeypatch.setattr(_dm, "_control", lambda: 0)
    monkeypatch.setattr(_dm, "ioctl_in_place", answer)
    assert _dm.status("mpatha") == ("/dev/dm-0", 100, f"multipath {words}")
