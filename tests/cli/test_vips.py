"""``minuteman vips``: real files, a fake kernel."""

import json
from pathlib import Path
from typing import Any

import pytest

from pyminuteman.cli.application import Application
from pyminuteman.cli.vips.sources import SourceSet
from pyminuteman.ipvs import Destination, ServiceKey
from pyminuteman.sources.document import parse_document
from tests.support.cli.vip_files import OLD, Vips
from tests.support.waiting import until_async

pytestmark = pytest.mark.concurrent

EXAMPLES = Path(__file__).parents[2] / "examples" / "vips.d"
WEB = """
[[vip]]
listen = "tcp://11.0.0.1:80"
  [[vip.backend]]
  address = "10.0.0.5"
  port = 8080
  weight = 2
  [[vip.backend]]
  address = "10.0.0.6"
  port = 8080
"""
SIX = '  [[vip.backend]]\n  address = "10.0.0.6"\n  port = 8080\n'
WEB_RULES = [
    "-A -t 11.0.0.1:80 -s wlc",
    "-a -t 11.0.0.1:80 -r 10.0.0.5:8080 -m -w 2",
    "-a -t 11.0.0.1:80 -r 10.0.0.6:8080 -m -w 1",
]
NAMED = '[[vip]]\nname = "/web"\nport = 80\n[[vip.backend]]\naddress = "10.0.0.5"\n[[vip.backend]]\naddress = "fd00::5"\n'
OLD_RULES = OLD.splitlines()
NOTHING = "# none\n"
MAPPED = (
    '[[vip]]\nlisten = "tcp://11.0.0.1:80"\n[[vip.backend]]\naddress = "10.0.0.5"\nagent = "10.0.0.5"\n'
    'local = "172.17.0.2:80"\n'
)


@pytest.fixture
def vips(cli: Any) -> Vips:
    return Vips(cli)


# -- show --------------------------------------------------------------------------------------------------------------


def test_show_lists_vips_with_their_backends(vips: Vips) -> None:
    shown = vips("show", web=WEB.replace("weight = 2", "weight = 0") + "[[vip]]\nlisten = 'udp://[fd00::1]:53'\ndrain = 9\n")
    assert shown.stdout.splitlines() == [
        "tcp://11.0.0.1:80  wlc masquerade",
        "  -> 10.0.0.5:8080                0      its source gives it weight 0",
        "  -> 10.0.0.6:8080                1",
        "udp://[fd00::1]:53  wlc masquerade drain 9 s",
        "  (no backends)",
    ]
    (warning,) = shown.stderr.splitlines()
    assert "drain has no effect on a UDP VIP" in warning


@pytest.mark.parametrize("form", ["table", "json", "ipvsadm"])
def test_show_warns_of_an_unknown_scheduler(vips: Vips, form: str) -> None:
    shown = vips("show", "-o", form, web='[[vip]]\nlisten = "tcp://11.0.0.1:80"\nscheduler = "fastest"\n')
    assert shown.stderr.startswith("warning: tcp://11.0.0.1:80: the scheduler 'fastest' is unknown")


def test_show_as_ipvsadm_lines_is_what_the_kernel_would_have(vips: Vips) -> None:
    assert vips("show", "-o", "ipvsadm", web=WEB).stdout.splitlines() == WEB_RULES
    assert vips.cli.rules == []


def test_a_name_is_shown_with_its_addresses(vips: Vips) -> None:
    shown = vips("show", web=NAMED).stdout.splitlines()
    assert shown[0].startswith("tcp:///web@minuteman:80 at 198.19.")
    assert ", [fd01:c::" in shown[0]
    rules = vips("show", "-o", "ipvsadm", web=NAMED).stdout.splitlines()
    assert [line.split()[0] for line in rules] == ["-A", "-a", "-A", "-a"]


def test_show_as_json_holds_the_documents_the_services_and_the_remarks(vips: Vips) -> None:
    text = WEB.replace("weight = 2", "weight = 0") + NAMED + "[[vip]]\nlisten = 'tcp://nowhere:80'\n"
    data = json.loads(vips("show", "-o", "json", web=text, expect=4).stdout)
    assert data["version"] == 1
    state = parse_document({"version": 1, "vip": data["vip"]}, "again")
    assert [str(vip.key) for vip in state.vips] == ["tcp://11.0.0.1:80", "tcp:///web@minuteman:80"]
    assert [row["port"] for row in data["service"]] == [80, 80, 80]
    assert [name["name"] for name in data["name"]] == ["web.minuteman"]
    assert data["excluded"] == [
        {"vip": "tcp://11.0.0.1:80", "backend": "10.0.0.5:8080", "held": True, "reason": "source", "detail": ""}
    ]
    assert "nowhere" in data["problem"][0]["reason"]
    assert (data["failed_open"], data["conflict"]) == ([], [])


def test_invalid_entries_are_skipped_and_reported_with_their_line(vips: Vips) -> None:
    shown = vips("show", "-o", "ipvsadm", web=WEB + '[[vip]]\nlisten = "tcp://11.0.0.2:0"\n', expect=4)
    assert shown.stdout.splitlines() == WEB_RULES
    assert "left out: " in shown.stderr
    assert "line 12" in shown.stderr


def test_conflicting_sources_are_merged_and_reported(vips: Vips) -> None:
    shown = vips("show", "-o", "ipvsadm", one=WEB, two=WEB.replace("weight = 2", "weight = 9"))
    assert shown.stdout.splitlines() == WEB_RULES
    assert "tcp://11.0.0.1:80: backend 10.0.0.5:8080: " in shown.stderr


def test_a_backend_of_this_host_is_reached_past_its_port_mapping(vips: Vips) -> None:
    assert "-r 10.0.0.5:80" in vips("show", "-o", "ipvsadm", web=MAPPED).stdout
    assert "-r 172.17.0.2:80" in vips("show", "-o", "ipvsadm", "--address", "10.0.0.5", web=MAPPED).stdout
    assert "10.0.0" in vips("show", "--address", "10.0.0", web=MAPPED, expect=2).stderr


def test_a_timeout_gives_the_reason_for_each_source(vips: Vips, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    wait_for_change = SourceSet.wait_for_change

    async def wait_for_all_readings(self: SourceSet, seconds: float) -> None:
        """On a busy machine the timeout could pass before the files have been read."""
        await until_async(lambda: self.states.count(None) == 1 and self.sources[self.states.index(None)].status.reason)
        await wait_for_change(self, seconds)

    monkeypatch.setattr(SourceSet, "wait_for_change", wait_for_all_readings)
    missing = tmp_path / "missing.toml"
    refused = vips("show", "--timeout", "0.6", f"--source=file:{missing}", expect=1, web=WEB, broken="[[vip\n")
    assert refused.stdout == ""
    *_, head, reason = refused.stderr.splitlines()
    assert head == "minuteman: no complete state within 0.6 s, so nothing was done:"
    assert f"{missing}: there is no such file" in reason


def test_an_invalid_source_is_a_usage_error_that_names_the_kinds(vips: Vips) -> None:
    assert "file, " in vips("show", "--source", "/etc/vips", expect=2).stderr
    assert "nonsense" in vips("show", "--source", "nonsense:x", expect=2).stderr
    assert "--source" in vips("show", expect=2).stderr


def test_example_vip_files(cli: Any) -> None:
    shown = cli("show", f"--source=file:{EXAMPLES}", "-o", "ipvsadm", group="vips")
    assert shown.stderr == ""
    lines = shown.stdout.splitlines()
    assert lines[:4] == [
        "-A -t 198.18.0.1:443 -s mh -b mh-fallback,mh-port",
        "-a -t 198.18.0.1:443 -r 10.0.0.5:8443 -m -w 2",
        "-a -t 198.18.0.1:443 -r 10.0.0.6:8443 -m -w 1",
        "-a -t 198.18.0.1:443 -r 10.0.0.7:8443 -m -w 0",
    ]
    assert len([line for line in lines if line.startswith("-A")]) == 4
    cli("apply", f"--source=file:{EXAMPLES}", group="vips")
    assert cli.rules == lines
    titles = [line for line in cli("show", f"--source=file:{EXAMPLES}", group="vips").stdout.splitlines() if line[0] != " "]
    assert titles[0] == "tcp://198.18.0.1:443  mh (mh-fallback,mh-port) masquerade drain 60 s"
    assert titles[1] == "tcp://[fd01:c::443]:443  wlc persistent 300 masquerade"


# -- apply -------------------------------------------------------------------------------------------------------------


def test_apply_is_idempotent(vips: Vips) -> None:
    vips.cli.load(OLD)
    applied = vips("apply", web=WEB)
    assert applied.stdout.splitlines() == WEB_RULES
    assert "scope: just the services that the sources name: no other can be removed" in applied.stderr
    assert "3 of 3 operations done in " in applied.stderr
    assert vips.cli.rules == [*WEB_RULES, *OLD_RULES]
    before = vips.cli.fake.operations
    again = vips("apply", web=WEB)
    assert (again.stdout, again.stderr.splitlines()[-1]) == ("", "nothing to do")
    assert vips.cli.fake.operations == before


def test_apply_knows_which_backends_are_on_this_host(vips: Vips, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("pyminuteman.cli.vips.apply.outward_addresses", lambda: ("10.0.0.5",))
    assert "-r 172.17.0.2:80" in vips("apply", "--dry-run", web=MAPPED).stdout
    assert "-r 10.0.0.5:80" in vips("apply", "--dry-run", "--address", "10.0.0.6", web=MAPPED).stdout


def test_apply_reports_results_as_json(vips: Vips) -> None:
    plain = json.loads(vips("apply", "-o", "json", web=WEB).stdout)
    assert (plain["operations"], plain["done"], plain["failed"]) == (3, 3, [])


def test_a_dry_run_changes_nothing(vips: Vips) -> None:
    vips.cli.load(OLD)
    shown = vips("apply", "--dry-run", "--scope", "11.0.0.0/8", web=WEB)
    assert shown.stdout.splitlines() == [*WEB_RULES, "-D -t 11.0.0.9:80"]
    assert "held back: 1 of 1 destination (100 %) would be lost" in shown.stderr
    assert vips.cli.rules == OLD_RULES
    plain = json.loads(vips("apply", "--dry-run", "-o", "json", web=WEB).stdout)
    assert plain["summary"] == {"add_service": 1, "add_destination": 2}


def test_a_large_loss_needs_confirmation(vips: Vips) -> None:
    vips("apply", web=WEB)
    vips.cli.load(OLD)
    one = WEB.replace(SIX, "")
    scope = ("--scope", "11.0.0.0/8")
    refused = vips("apply", *scope, web=one, expect=2)
    assert "lose 2 of 3 destinations (67 %)?" in refused.stderr
    assert "tcp 11.0.0.9:80, with 1 fewer" in refused.stderr
    assert vips.cli.rules == [*WEB_RULES, *OLD_RULES]
    vips("apply", *scope, "--max-loss", "70", web=one)
    assert vips.cli.rules == WEB_RULES[:2]
    vips("apply", *scope, web=NOTHING, expect=2)
    vips("apply", *scope, "--yes", web=NOTHING)
    assert vips.cli.rules == []


def test_apply_prompts_on_a_terminal(cli: Any) -> None:
    cli.interactive = True
    cli.load(OLD)
    words = ("apply", f"--source=file:{cli.file('none.toml', NOTHING)}", "--scope", "11.0.0.0/8")
    assert "not confirmed" in cli(*words, group="vips", stdin="n\n", expect=2).stderr
    assert cli.rules == OLD_RULES
    cli(*words, group="vips", stdin="y\n")
    assert cli.rules == []


def test_apply_waits_for_removed_backends_to_drain(vips: Vips) -> None:
    drain = WEB.replace(':80"\n', ':80"\ndrain = 30\n', 1)
    vips("apply", web=drain)
    fake = vips.cli.fake
    fake.connect(ServiceKey.tcp("11.0.0.1", 80), Destination("10.0.0.6", 8080), 1)
    seen: list[list[str]] = []

    def ends() -> None:
        seen.append(vips.cli.rules)
        fake.connect(ServiceKey.tcp("11.0.0.1", 80), Destination("10.0.0.6", 8080), 0)

    vips.cli.at_sleep.append(ends)
    applied = vips("apply", web=drain.replace(SIX, ""))
    assert seen == [[*WEB_RULES[:2], WEB_RULES[2].replace("-w 1", "-w 0")]]
    assert applied.stderr.endswith("drained\n")
    assert vips.cli.rules == WEB_RULES[:2]


def test_services_that_no_source_names_drain_as_the_option_says(vips: Vips) -> None:
    vips.cli.load(OLD)
    fake = vips.cli.fake
    fake.connect(ServiceKey.tcp("11.0.0.9", 80), Destination("10.0.0.9", 80), 1)
    seen: list[str] = []
    vips.cli.at_sleep += [lambda: seen.extend(vips.cli.rules)]
    vips("apply", "--scope", "11.0.0.9/32", "--yes", "--drain", "2", web=NOTHING)
    assert seen == [OLD_RULES[0], OLD_RULES[1].replace("-w 1", "-w 0")]
    assert vips.cli.rules == []


def test_what_is_outside_the_scope_is_left_out_and_the_exit_code_says_so(vips: Vips) -> None:
    text = WEB + '[[vip]]\nlisten = "tcp://12.0.0.1:80"\n'
    applied = vips("apply", "--scope", "11.0.0.0/8", web=text, expect=4)
    assert "left out: tcp 12.0.0.1:80 is not in scope (11.0.0.0/8)" in applied.stderr
    assert vips.cli.rules == WEB_RULES


def four(*numbers: int) -> str:
    rows = '[[vip]]\nlisten = "tcp://11.0.0.{0}:80"\nbackend = [{{ address = "10.0.0.5", port = 808{0}, weight = 7 }}]\n'
    return "".join(rows.format(number) for number in numbers or (1, 2, 3, 4))


THREE = "tcp://11.0.0.3:80"
SLIPS: dict[str, tuple[str | bytes, str]] = {
    "no scheme": (four().replace(THREE, "11.0.0.3:80"), "line 8 (vip[2].listen): "),
    "no address": (four().replace(THREE, "tcp://11.0.0.333:80"), "line 8 (vip[2].listen): "),
    "no port": (four().replace(THREE, "tcp://11.0.0.3"), "line 8 (vip[2].listen): "),
    "port out of range": (four().replace(THREE, "tcp://11.0.0.3:80000"), "line 8 (vip[2].listen): "),
    "listen misspelt": (four(1, 2) + four(3).replace("listen", "lisen") + four(4), "line 8 (vip[2].lisen): "),
    "text for a number": (
        four().replace("port = 8083", 'port = "http"'),
        f"line 9 (vip[2].backend[0].port): port 'http' is not|{THREE} stays",
    ),
    "backend's port out of range": (four().replace("port = 8083", "port = 80830"), f"{THREE} stays as it is"),
    "backend's address": (four(1, 2) + four(3).replace("10.0.0.5", "10.0.0.555") + four(4), f"{THREE} stays as it is"),
    "unknown key": (
        four(1, 2) + four(3).replace("backend", "backends") + four(4),
        f"vip[2].backends): |{THREE} stays as it is",
    ),
    "unknown word": (
        four(1, 2) + 'forward = "BRIDGE"\n'.join([four(3), ""]) + four(4),
        f"vip[2].forward): |{THREE} stays as it is",
    ),
    "twice": (four(1, 2, 1, 4), "11.0.0.1:80 is defined twice, first as vip[0]"),
    "twice, with another's backends": (four(1).replace("0.1:80", "0.3:80") + four(2, 3, 4), f"{THREE} is defined twice"),
    "key at the top": ("vips = 1\n" + four(), "line 1 (vips): unknown key"),
    "no TOML": (four() + "[[vip]\n", "line 13, column 6: |this file is ignored until it is fixed"),
    "cut off": (four()[:-40], "this file is ignored until it is fixed, and no VIP is removed"),
    "empty": ("", "it is empty"),
    "blank": ("\n \n", "it is empty"),
    "another encoding": (four().encode() + b"# caf\xe9\n", "this is not UTF-8 text"),
    "zeros": (b"\0" * 500, "this has a zero byte"),
}


@pytest.mark.parametrize("slip", SLIPS)
def test_a_vip_that_is_described_wrongly_stays_exactly_as_it_is(vips: Vips, slip: str) -> None:
    """Though whoever applies it has never seen it right."""
    vips("apply", web=four())
    before = vips.cli.rules
    assert len(before) == 8
    text, said = SLIPS[slip]
    vips.cli.file("web.toml", text)
    applied = vips.cli("apply", f"--source=file:{vips.cli.directory}", "--scope", "11.0.0.0/8", group="vips", expect=4)
    assert (applied.stdout, vips.cli.rules) == ("", before)
    for part in said.split("|"):
        assert part in applied.stderr
    assert applied.stderr.count("web.toml: line") <= 1  # each thing once
    vips("apply", "--scope", "11.0.0.0/8", web=four(1, 2, 4))  # taken out, it is wanted by nobody
    assert vips.cli.rules == [line for line in before if "11.0.0.3:" not in line]


def test_valid_entries_apply_beside_invalid_ones(vips: Vips) -> None:
    vips("apply", web=four(1, 2))
    text = four(1).replace("weight = 7", "weight = 0") + four(2, 3).replace("tcp://11.0.0.2", "tcp:/11.0.0.2")
    applied = vips("apply", "--scope", "everything", "--yes", web=text, expect=4)
    assert applied.stdout.splitlines() == [
        "-A -t 11.0.0.3:80 -s wlc",
        "-a -t 11.0.0.3:80 -r 10.0.0.5:8083 -m -w 7",
        "-e -t 11.0.0.1:80 -r 10.0.0.5:8081 -m -w 0",
    ]
    assert "kept, because a source may still define it: tcp 11.0.0.2:80\n" in applied.stderr
    many = [f"11.0.1.{n}:80" for n in range(1, 13)]
    vips.cli.load("".join(f"-A -t {place} -s rr\n" for place in many))
    assert f"{many[8]} and 3 more\n" in vips("apply", "--scope", "everything", web=text, expect=4).stderr


@pytest.mark.parametrize(("one", "two"), [(four(1, 2, 4), four(3, 5) + "[vip"), (four(1, 2, 4), four(1))])
def test_a_vip_that_moves_to_another_file_is_not_lost_on_the_way(vips: Vips, one: str, two: str) -> None:
    vips("apply", one=four())
    before = vips.cli.rules
    for name, text in (("one", one), ("two", two)):
        vips.cli.file(f"{name}.toml", text)
    vips.cli("apply", f"--source=file:{vips.cli.directory}", "--scope", "11.0.0.0/8", group="vips", expect=4)
    assert vips.cli.rules == before


@pytest.mark.parametrize(
    "more",
    [
        "-a -t 11.0.0.9:80 -r 10.0.0.8:80 -m -x 1000",
        "-a -t 11.0.0.9:80 -r 10.0.0.8:80 -g",
        "-A -u 11.0.0.9:5060 -s rr -p 60 --pe sip",
        "-A -t 11.0.0.8:0 -s rr -p 60",
        "-a -t 11.0.0.9:80 -r 10.0.0.8:80 -m -w many",
    ],
)
def test_rules_that_the_kernel_has_and_vips_cannot_hold_stay(vips: Vips, more: str) -> None:
    vips.cli.load(f"{OLD}{more}\n".replace("many", "9"))
    before = vips.cli.rules
    source = f"--source=ipvsadm:{vips.cli.file('ipvsadm.rules', f'{OLD}{more}')}"
    vips.cli("apply", source, "--scope", "11.0.0.0/8", "--yes", group="vips", expect=4)
    assert vips.cli.rules == before


def test_kernel_errors_are_reported_and_the_rest_is_applied(vips: Vips) -> None:
    applied = vips("apply", web=WEB + '[[vip]]\nlisten = "tcp://11.0.0.2:80"\nscheduler = "nonesuch"\n', expect=4)
    assert "failed: -A -t 11.0.0.2:80 -s nonesuch: No such file or directory" in applied.stderr
    assert vips.cli.rules == WEB_RULES


def test_the_network_namespace_goes_before_the_verb(vips: Vips) -> None:
    source = f"--source=file:{vips.cli.file('web.toml', WEB)}"
    for name in ("/run/netns/blue", "blue"):
        vips.cli("--netns", name, "apply", source, group="vips")
    assert set(vips.cli.netns) == {"/run/netns/blue"}


@pytest.mark.parametrize(
    "words",
    [
        ["--watch", "--dry-run"],
        ["--audit", "5"],
        ["--check", "tcp"],
        ["--watch", "--check-interval", "1"],
        ["--watch", "--check", "icmp"],
        ["--max-loss", "101"],
        ["--scope", "nowhere"],
    ],
)
def test_options_that_do_not_go_together_are_refused(vips: Vips, words: list[str]) -> None:
    vips("apply", *words, expect=2, web=WEB)


def test_the_help_says_what_signals_do(cli: Any) -> None:
    shown = cli("apply", "--help", group="vips").stdout
    assert "\n    USR1        apply held-back changes\n" in shown
    assert "Exit codes" not in shown, "they are in the help of minuteman itself"


def test_options_are_passed_to_the_watch_command(vips: Vips, monkeypatch: pytest.MonkeyPatch) -> None:
    """What it does is in test_vips_watch and tests/kernel/test_vips_apply."""
    seen: list[Any] = []

    async def run(watcher: Any) -> int:
        seen.append(watcher)
        return 0

    monkeypatch.setattr("pyminuteman.cli.vips.watch.WatchCommand.run", run)
    options = (
        "--scope",
        "11.0.0.0/8",
        "--audit",
        "5",
        "--max-loss",
        "10",
        "--drain",
        "7",
        "-o",
        "json",
        "--yes",
        "--check",
        "tcp",
    )
    vips("apply", "--watch", *options, web=WEB)
    vips("apply", "--watch", web=WEB)
    vips("apply", "--watch", "--check=http:/x", "--check-interval=0.1", web=WEB)
    one, two, _ = seen
    assert [watcher.health.default_check.kind for watcher in seen] == ["tcp", "", "http"]
    assert [watcher.health.interval_seconds for watcher in seen] == [2, 2, 0.1]
    assert [watcher.health.undecided_interval_seconds for watcher in seen] == [0.5, 0.5, 0.1]
    assert isinstance(one.application, Application)
    assert str(one.scope) == "11.0.0.0/8"
    assert (one.audit_seconds, one.max_loss_percent, one.drain_seconds, one.as_json, one.yes) == (5, 10, 7, True, True)
    assert (two.scope, two.audit_seconds, two.max_loss_percent, two.as_json, two.yes) == (None, 60, 50, False, False)


def test_a_backend_that_the_daemon_would_refuse_gets_a_warning(vips: Vips) -> None:
    said = vips("apply", web=WEB.replace("10.0.0.5", "127.0.0.1")).stderr
    assert "backend 127.0.0.1:8080 (loopback) works only on this host, so the daemon refuses it" in said
