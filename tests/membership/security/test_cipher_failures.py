"""A failure of libcrypto stops the start. Later it is a counted fault, and never a forgery."""

import subprocess
import sys
from contextlib import AbstractAsyncContextManager
from typing import NoReturn

import pytest
import trio
import trio.testing

from pyminuteman.addresses import Endpoint
from pyminuteman.membership import Key, Keyring, Membership, open_membership
from pyminuteman.membership.errors import MembershipError
from pyminuteman.membership.security.cipher import cipher_failure
from pyminuteman.membership.security.sealing import SealedLane
from tests.conftest import ROOT
from tests.membership.pulses import KEY
from tests.support.memory_transport import MemoryNetwork
from tests.support.waiting import until_async

pytestmark = pytest.mark.concurrent

PRELUDE = """
import ctypes, trio
from contextlib import ExitStack
from pyminuteman import MinutemanError
from pyminuteman.membership import Key, Keyring, _native, open_membership
from pyminuteman.membership.messages import Probe, ProbeReply
from tests.membership.pulses import KEY, Setting
from tests.support.waiting import until

libcrypto = ctypes.CDLL(_native.__file__)  # finds the symbols of the libcrypto that the module is linked to

def use_providers(query):
    assert libcrypto.EVP_set_default_properties(None, query) == 1
"""


def run(program: str) -> subprocess.CompletedProcess[str]:
    """In a process of its own, because libcrypto's properties are global."""
    command = [sys.executable, "-c", PRELUDE + program]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False, timeout=180)
    assert done.returncode == 0, done.stderr
    return done


@pytest.mark.parametrize("before", ["", "Key.generate = lambda: KEY"], ids=["all", "the C module alone"])
def test_a_node_does_not_start_without_its_cipher(before: str) -> None:
    """If Python's ``hmac`` uses the same libcrypto, it fails first, when it makes the id of a new key."""
    done = run(
        before
        + """
async def main():
    keyring = Keyring([KEY], cluster="test")
    use_providers(b"provider=absent")
    try:
        async with open_membership(name="sealed", bind="127.0.0.1:0", keyring=keyring):
            print("started")
    except MinutemanError as error:
        print(error)
    assert not libcrypto.ERR_peek_error(), "an error is left for the program's TLS to find"
    async with open_membership(name="plain", bind="127.0.0.1:0"):
        pass
    use_providers(b"")
    async with open_membership(name="sealed", bind="127.0.0.1:0", keyring=keyring):
        pass

trio.run(main)
"""
    )
    assert done.stdout.startswith("libcrypto cannot seal or open datagrams (")
    assert "unsupported" in done.stdout
    assert "openssl.cnf" in done.stdout
    assert "OpenSSL 3.0 or later" in done.stdout


def test_a_later_failure_in_the_pulse_is_counted_and_logged_once() -> None:
    done = run("""
with ExitStack() as stack:
    setting = Setting(stack, lambda: Keyring([KEY], cluster="test"))
    other = setting.neighbour(watched=False)
    datagrams = [other.ring.seal(b"\\x01payload") for _ in range(3)]
    use_providers(b"provider=absent")
    for datagram in datagrams:
        other.throw(datagram)
    until(lambda: setting.pulse.counters.datagrams_received == 3)
    assert setting.pulse.take() is None
    for _ in range(2):
        setting.pulse.send(b"\\x01payload", other.me.endpoint)
    assert setting.pulse.take() is None
    assert setting.pulse.counters.unsent == {"EIO": 2}
    assert not any(setting.ring.counters.values()), setting.ring.counters
    assert setting.pulse.metrics()["internal_faults_total"] == 5
    use_providers(b"")
    other.say(Probe(6))
    assert other.hear_next(ProbeReply) == ProbeReply(6)
""")
    assert done.stderr.count("libcrypto cannot seal or open datagrams (error:") == 1


def refuse(*_: object) -> NoReturn:
    raise cipher_failure("no such cipher")


def member(number: int, network: MemoryNetwork) -> AbstractAsyncContextManager[Membership]:
    """A custom transport has no pulse, so its datagrams are sealed through Python."""
    return open_membership(
        name=f"node{number}",
        transport=network.transport(Endpoint("127.0.0.1", number)),
        contacts=["127.0.0.1:1"],
        keyring=Keyring([KEY], cluster="test"),
    )


@pytest.mark.trio
@pytest.mark.parametrize("cause", ["no such cipher", "it cannot open what it has sealed"])
async def test_the_cipher_is_checked_without_a_pulse_too(monkeypatch: pytest.MonkeyPatch, cause: str) -> None:
    monkeypatch.setattr(SealedLane, "_open", refuse if cause == "no such cipher" else lambda *_: "forged")
    with pytest.raises(MembershipError, match=cause):
        async with member(1, MemoryNetwork()):
            pass


@pytest.mark.parametrize(
    ("owner", "step", "size", "failing"),
    [(SealedLane, "_seal", 1, 0), (SealedLane, "_open", 1, 1), (SealedLane, "_seal", 5000, 0), (Key, "derive_siv", 5000, 1)],
    ids=["seal", "open", "outgoing stream", "incoming stream"],
)
def test_a_later_failure_in_python_is_counted(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, *, owner: type, step: str, size: int, failing: int
) -> None:
    async def main() -> None:
        network = MemoryNetwork()
        async with member(1, network) as one, member(2, network) as two:
            await one.wait_joined(60)
            await one.unicast(two.me.id, "jobs", bytes(5000))  # from now on the subkey of its hellos is cached
            await trio.sleep(5)
            monkeypatch.setattr(owner, step, refuse)
            await one.unicast(two.me.id, "jobs", bytes(size))
            await until_async(lambda: (one, two)[failing].metrics()["internal_faults_total"])
            assert [node.metrics()["refused_forged_total"] for node in (one, two)] == [0, 0]

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
    assert "libcrypto cannot seal or open datagrams (no such cipher)" in caplog.text
