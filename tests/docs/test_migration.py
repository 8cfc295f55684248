"""The moves from predecessors, carried out from the text of their pages: keepalived, HAProxy and the kernel's IPVS."""

import re
import tomllib
from dataclasses import replace
from pathlib import Path

import pytest

from pyminuteman.sources.document import read_document
from pyminuteman.vips.check_document import read_check
from tests.conftest import ROOT
from tests.support.documents import steps
from tests.support.machines import Machines
from tests.support.pages.migrations import FROM_KEEPALIVED, WORDS, move_from_dcos_net, move_from_keepalived
from tests.support.tools import tool

pytestmark = pytest.mark.servers

FROM_HAPROXY = ROOT / "docs/how-to/migrate-from-haproxy.md"
WEB_SERVER = """
mkdir -p /srv/www && hostname > /srv/www/index.html
python3 -m http.server --directory /srv/www 8080 > /dev/null 2>&1 &
"""

# Of keepalived.conf(5) in 2.2.7: the section "LVS configuration", and the global keywords that change IPVS.
LVS_KEYWORDS = """
    virtual_server_group virtual_server fwmark lvs_sched lb_algo flag-1 flag-2 flag-3 sh-port sh-fallback mh-port mh-fallback
    ops lvs_method lb_kind persistence_engine persistence_timeout persistence_granularity protocol ha_suspend smtp_alert
    virtualhost snmp_name alpha omega quorum hysteresis quorum_up quorum_down ip_family sorry_server sorry_server_inhibit
    sorry_server_lvs_method connect_timeout retry delay_before_retry warmup delay_loop inhibit_on_failure real_server weight
    notify_up notify_down uthreshold lthreshold connect_ip connect_port bindto bind_if bind_port log_all_failures HTTP_GET
    SSL_GET http_protocol fast_recovery url path digest status_code regex enable_sni TCP_CHECK SMTP_CHECK helo_name DNS_CHECK
    type name MISC_CHECK misc_path misc_timeout misc_dynamic user BFD_CHECK PING_CHECK UDP_CHECK payload require_reply
    FILE_CHECK dynamic certificate lvs_timeouts lvs_flush lvs_flush_on_stop lvs_sync_daemon lvs_notify_fifo
"""


@pytest.mark.kernel
def test_keepalived_hands_its_table_over(tmp_path: Path) -> None:
    tool("keepalived")
    move_from_keepalived(tmp_path)


def test_each_keyword_of_keepalived_can_be_looked_up() -> None:
    first_columns = " ".join(re.findall(r"(?m)^\| (.+?) \|", FROM_KEEPALIVED.read_text()))
    named = re.findall(r"[\w-]+", " ".join(re.findall(r"`(.+?)`", first_columns)))
    assert set(LVS_KEYWORDS.split()) - set(named) == set()


def test_the_table_of_keepalived_is_saved_and_compared_with_its_thresholds() -> None:
    commands = [step.command for step in steps(FROM_KEEPALIVED) if "keepalived.rules" in step.command]
    of_the_kernel = [command for command in commands if not command.startswith("minuteman vips show")]
    assert len(of_the_kernel) > 1
    for command in of_the_kernel:
        assert command.startswith("minuteman ipvs export --with-thresholds ")


def test_each_check_that_replaces_one_of_keepalived_is_valid() -> None:
    written = re.findall(r"`(check = [^`]+)`", FROM_KEEPALIVED.read_text())
    kinds = {read_check(tomllib.loads(line)["check"], ()).kind for line in written}
    assert kinds == {"", "tcp", "udp", "http", "https", "dns", "exec"}


@pytest.mark.kernel
def test_state_left_by_dcos_net_is_taken_over(tmp_path: Path) -> None:
    tool("iptables")
    move_from_dcos_net(tmp_path)


@pytest.mark.kernel
def test_a_vip_replaces_haproxy_while_that_still_runs(tmp_path: Path) -> None:
    tool("haproxy")
    (configuration,) = re.findall(r"(?s)```text\n(.*?)```", FROM_HAPROXY.read_text())
    *move, requests = steps(FROM_HAPROXY)
    through_haproxy = replace(requests, command=requests.command.replace("198.18.0.1", "10.0.0.1"))
    with Machines(["app1", "web1", "web2"], tmp_path, WORDS) as machines:
        machines.prepare("web1", WEB_SERVER)
        machines.prepare("web2", WEB_SERVER)
        machines.prepare("app1", "echo 10.0.0.2 web1.example.org >> /etc/hosts")
        machines.prepare("app1", f"echo '{configuration}' > haproxy.cfg; haproxy -D -n 100 -p haproxy.pid -f haproxy.cfg")
        for step in (*move, requests, through_haproxy):
            machines.carry_out(step)
        machines.prepare("app1", "kill $(cat haproxy.pid)")
        machines.carry_out(requests)


def test_each_setting_that_replaces_one_of_haproxy_is_valid() -> None:
    written = re.findall(r"`(\w+ = [^`]+)`", FROM_HAPROXY.read_text())
    assert len(written) > 10
    for line in written:
        vip = {"listen": "tcp://198.18.0.1:80"} | tomllib.loads(line)
        assert not read_document({"vip": [vip]}, require_files=lambda _: None).faults, line
