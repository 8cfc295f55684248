"""A floating address under the shipped unit and a real systemd, beside a second node that is ready to take it."""

import sys
from pathlib import Path

import pytest

from tests.support.lan import DEVICE, Lan
from tests.support.systemd import Systemd

pytestmark = pytest.mark.kernel

COMMAND = f"{sys.executable} -m pyminuteman run --config /etc/minuteman/config.toml"
SOURCE = 'source = [{ name = "files", place = "file:/etc/minuteman/vips.d" }]'


def test_the_service_holds_the_address_through_a_restart_and_hands_it_over_at_a_shutdown(tmp_path: Path) -> None:
    with Lan(tmp_path, 2) as lan, lan.inside(0), Systemd(COMMAND, drop_ins=("floating.conf",)) as systemd:
        floating = f'host.floating = ["{lan.floating}"]'
        systemd.write("/etc/minuteman/config.toml", f"{lan.cluster_settings(0)}{floating}\n{SOURCE}\n")
        systemd.write("/etc/minuteman/vips.d/web.toml", lan.vip())
        lan.cluster.socket(0).symlink_to(f"{systemd.root}/run/minuteman/api.sock")
        systemd.control("start", "minuteman")
        lan.wait_for_holder([0])
        assert lan.sysctl(0, f"ipv4/conf/{DEVICE}/arp_ignore") == "3"  # although the unit has /proc/sys read-only
        lan.assert_closed(22)

        # The other node starts later, because on a busy machine a new interpreter can take longer than a lease lasts.
        with lan.staying(0):
            systemd.control("stop", "minuteman")
            assert lan.answerers() == {0}
            systemd.control("start", "minuteman")
            lan.wait_for_holder([0])
        lan.configure(1, floating)
        lan.say(lan.vip())
        lan.cluster.start([1])
        assert lan.wait_until_calm() == 0

        systemd.control("start", "--no-block", "shutdown.target")
        systemd.until(lambda: systemd.show("minuteman", "ActiveState") == "inactive", "it has stopped")
        assert 0 not in lan.answerers()
        lan.wait_for_holder([1])
