"""examples/docker as its page has it, on two machines that have an engine each. It is judged by what clients get."""

from collections.abc import Callable
from typing import Final

from tests.conftest import ROOT
from tests.support.documents import Step, steps
from tests.support.machines import Machines
from tests.support.waiting import until

PAGE: Final = ROOT / "examples/docker/README.md"
HOSTS: Final = ("host1", "host2")
OUTSIDE: Final = "shop.example"
"""The hosts' resolver answers it with the address of host1, where a server says "outside" at port 8080."""
RESOLVER: Final = f"""
cat > /run/unbound.conf <<END
server:
    interface: 10.0.0.1
    access-control: 10.0.0.0/24 allow
    username: ""
    chroot: ""
    pidfile: ""
    use-syslog: no
    module-config: iterator
    local-zone: . static
    local-data: "{OUTSIDE}. A 10.0.0.1"
END
unbound -c /run/unbound.conf
mkdir /run/outside; echo outside > /run/outside/index.html; busybox httpd -p 8080 -h /run/outside
"""
# Attempts do not wait for each other, so that some begin in every phase of a change. Each leaves one line.
_ASK: Final = "(wget -qO- http://web 2>&1 || echo failed) & sleep 0.2"


def tell(machines: Machines, meanwhile: Callable[[Machines], None] = lambda _: None) -> None:
    """The machines need the image busybox, and a resolver that knows `OUTSIDE`. `meanwhile` is called when all runs."""

    def carry_out(section: str) -> None:
        found = [step for step in steps(PAGE) if step.section == section]
        assert found, section
        for step in found:
            machines.carry_out(step)

    def containers(host: str, service: str) -> set[str]:
        return set(machines.prepare(host, f"docker ps -q --filter label=com.docker.compose.service={service}").split())

    def in_client(script: str) -> str:
        return f"docker exec {client} sh -c '{script}'"

    for host in HOSTS:
        machines.carry_out(Step(0, "", host, "cd /srv/examples/docker", ()))
    carry_out("Start")
    carry_out("Ask by name")
    meanwhile(machines)
    (client,) = containers("host1", "client")
    near, far = (containers(host, "server") for host in HOSTS)
    assert machines.prepare("host1", in_client(f"wget -qO- http://{OUTSIDE}:8080")) == "outside\n"
    (without_compose,) = (step.command for step in steps(PAGE) if step.command.startswith("docker run"))
    often = without_compose.replace("wget -qO- http://web", "sh -c 'for i in $(seq 20); do wget -qO- http://web; done'")
    until(lambda: set(machines.prepare("host2", often).split()) == near | far, "host2 reaches all servers too")

    asking = in_client(f"until test -e /tmp/enough; do {_ASK}; done; wait")
    machines.prepare("host1", f"touch /run/answers; ({asking}; echo end) > /run/answers 2>&1 &")
    # Compose may stop the server within a second, before its first turn has come.
    until(lambda: set(machines.prepare("host1", "cat /run/answers").split()) >= near | far, "every server has answered")
    carry_out("Stop a server")
    assert len(containers("host2", "server")) == 1
    machines.prepare("host1", f"{in_client(': > /tmp/enough')}; until grep -qx end /run/answers; do sleep 0.1; done")
    answers = machines.prepare("host1", "grep -vx end /run/answers").splitlines()
    assert set(answers) == near | far, answers

    # These begin just after the crash, because nothing can save a request that the host has accepted.
    crash, look = (step for step in steps(PAGE) if step.section == "Lose a host")
    asking = in_client(f"echo ready; read go; for i in $(seq 20); do {_ASK}; done; wait").replace("exec", "exec -i", 1)
    machines.prepare("host1", f"rm /run/answers; mkfifo /run/go; ({asking}; echo end) <> /run/go > /run/answers 2>&1 &")
    machines.prepare("host1", "until test -s /run/answers; do sleep 0.1; done")
    machines.carry_out(crash)
    machines.prepare("host1", "echo > /run/go; until grep -qx end /run/answers; do sleep 0.1; done")
    answers = machines.prepare("host1", "grep -vx -e ready -e end /run/answers").splitlines()
    assert (len(answers), set(answers)) == (20, near), answers
    machines.carry_out(look)
