"""Carries out what the pages have a reader type on a single host."""

import shlex
from pathlib import Path

from tests.conftest import ROOT
from tests.support.documents import Step, blocks, steps, typed
from tests.support.machines import Machines

WORDS = {"10.0.0.": "10.61.0."}
"""The machines of the test have other addresses."""
TABLE = r"""
sed -i 's/10\.0\.0\./10.0.0./' examples/vips.d/web.toml
minuteman ipvs import - <<'END'
-A -t 203.0.113.9:80 -s wlc
END
"""
VIP_FILE = """
mkdir -p /etc/minuteman/vips.d
cat > /etc/minuteman/vips.d/web.toml <<'END'
[[vip]]
listen = "tcp://198.18.0.1:80"
backend = [{ address = "10.0.0.2", port = 8080 }]
END
"""


def page(name: str) -> Path:
    return ROOT / f"docs/{name}.md"


WITHOUT_A_DAEMON = page("without-a-daemon")


def write_file(machines: Machines, name: str, section: str) -> None:
    """Give web1 the file that a section of the page on one host shows."""
    (lines,) = (lines for title, kind, _, lines in blocks(WITHOUT_A_DAEMON) if (title, kind) == (section, "toml"))
    machines.prepare("web1", "\n".join([f"cat > {name} <<'END'", *lines, "END"]))


def one_host(machines: Machines) -> None:
    """On web1, and the service on web2."""
    doctor = page("doctor")
    for step in steps(doctor):
        machines.carry_out(step, codes={1, 3})
    for command in typed(doctor):
        machines.carry_out(Step(0, "", "web1", command, ("...",)), codes={0, 1, 3})

    for_bash, *_ = typed(page("reference/command-line"))
    machines.prepare("web1", f"bash -c {shlex.quote(f'{for_bash}; complete -p minuteman')}")

    machines.prepare("web1", TABLE)
    write_file(machines, "table.toml", "`minuteman ipvs`")
    for step in steps(WITHOUT_A_DAEMON):
        if "ipvs drain" in step.command:
            machines.prepare("web1", "minuteman ipvs apply table.toml --yes")
        machines.carry_out(step)
    machines.prepare("web1", VIP_FILE)
    machines.prepare("web1", "mkdir -p vips.d")
    write_file(machines, "vips.d/web.toml", "A first VIP")
    repair, announce, *_ = typed(WITHOUT_A_DAEMON, "A first VIP")
    machines.prepare("web1", f"{repair} && {announce}")
    (balance,) = typed(WITHOUT_A_DAEMON, "`minuteman vips`")
    with machines.running("web1", balance, "as desired"):
        export, look = typed(WITHOUT_A_DAEMON, "`minuteman ipvs`")
        machines.prepare("web1", f"{export}; grep 203.0.113.1 table.toml")
        machines.prepare("web1", f"{look.replace('443', '80')} | grep 203.0.113.1")

    pushed(machines)
    service(machines)


def pushed(machines: Machines) -> None:
    machines.prepare(
        "web1",
        "minuteman vips show --source file:/etc/minuteman/vips.d -o json | jq '{version, vip}' > vips.json; "
        "echo 1234 > /etc/minuteman/push.token",
    )
    lines = page("sources/push").read_text().splitlines()
    places = [line.strip() for line in lines if line.startswith("    push:")]
    for place, send in zip(places, typed(page("sources/push"), "Without the daemon"), strict=True):
        with machines.running("web1", f"minuteman vips apply --watch --source {place}", "push"):
            machines.prepare("web1", f"{send} | grep '\"vips\": *1'")


def service(machines: Machines) -> None:
    machines.prepare("web2", VIP_FILE)
    for command in typed(page("how-to/install-as-a-service"), "With configuration management"):
        machines.prepare("web2", command)
    for command in typed(page("how-to/install-as-a-service"), "Rights"):
        machines.prepare("web2", command.replace("/usr/share/doc/minuteman/", "contrib/systemd/"))  # no package is here
    machines.prepare("web2", "systemctl start web")
    (drain,) = typed(page("how-to/drain"))
    machines.carry_out(Step(0, "", "web2", drain.replace("--wait", "--yes --wait"), ("...",)))
