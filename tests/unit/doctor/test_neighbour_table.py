"""The warning of a neighbour table that is too small for a host's containers."""

from plait.doctor.checks import devices


def test_the_default_table_is_reported_above_512_endpoints_until_it_is_enlarged(tmp_path, monkeypatch):
    monkeypatch.setattr(devices, "_SETTINGS", tmp_path)
    limit = tmp_path / "net/ipv4/neigh/default/gc_thresh3"
    limit.parent.mkdir(parents=True)
    limit.write_text("1024\n")
    assert not list(devices.crowded_neighbour_tables(512))
    (finding,) = devices.crowded_neighbour_tables(513)
    assert "'sysctl net.ipv4.neigh.default.gc_thresh3=8208 >>/etc/sysctl.d/" in str(finding.fault)
    limit.write_text("8208\n")
    assert not list(devices.crowded_neighbour_tables(1000))
