"""What earlier releases stored or sent still opens, whole. The samples are in data/formats."""

import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

from pyminuteman.addresses import Endpoint, NodeId
from pyminuteman.controller.kernel.ledger import Ledger, boot_id
from pyminuteman.host.journal import FILE_NAME, Journal
from pyminuteman.ipvs import ServiceKey
from pyminuteman.kv import SharedKey
from pyminuteman.kv.gossip.crdt import read
from pyminuteman.kv.gossip.persistence import StoreDatabase
from pyminuteman.membership import Key, Keyring, codec, load_key_file
from pyminuteman.membership.driver.state_directory import SavedMember, StateDirectory
from pyminuteman.membership.messages import Peer, Probe
from pyminuteman.node.tasks.saved_pushes import read_push
from pyminuteman.sources.host_names.saved_addresses import read_addresses

SAMPLES = Path(__file__).parent / "data/formats"
A, B, C = (NodeId(letter * 16) for letter in (b"A", b"B", b"C"))
PEER = Peer(B, 7, Endpoint("10.0.0.2", 61420))
KEYS = [Key(b"1" * 32), Key(b"2" * 32)]


def copy_of(sample: str, directory: Path) -> Path:
    """Readers set aside what they cannot read, and want their files private."""
    copy = shutil.copytree(SAMPLES / sample, directory / sample)
    copy.chmod(0o700)
    for path in copy.iterdir():
        path.chmod(0o600)
    return copy


def test_membership_state_1_keeps_the_nodes_id_epoch_and_members(tmp_path: Path) -> None:
    with closing(StateDirectory(copy_of("membership-state-1", tmp_path))) as state:
        assert state.take_identity(0, new=C) == (A, 1_700_000_001)
        assert state.saved_members() == tuple(map(SavedMember.of_peer, (PEER, Peer(C, 8, Endpoint("fd00::3", 61421)))))


def test_store_1_keeps_entries_and_shared_values(tmp_path: Path) -> None:
    with closing(sqlite3.connect(tmp_path / "store.db")) as connection:
        connection.executescript((SAMPLES / "store-1/store.sql").read_text())
    with closing(StoreDatabase(tmp_path / "store.db")) as database:
        (log,), states, is_complete = database.load()
        assert is_complete, "a database of an earlier release counts as saved data"
    assert log.owner == A
    assert {key: value for key, (_, value) in log.entries.items()} == {"kept": b"one"}
    assert {key: read(key.kind, state) for key, state in states} == {
        SharedKey.set("set"): {b"x"},
        SharedKey.counter("counter"): 3,
        SharedKey.flag("flag"): True,
        SharedKey.register("register"): b"r",
    }


def test_ledger_1_keeps_its_services(tmp_path: Path) -> None:
    ledger = Ledger(copy_of("ledger-1", tmp_path) / "ledger.json", boot="BOOT")
    assert ledger.keys == {ServiceKey.tcp("11.0.0.1", 80), ServiceKey.udp("fd01::1", 53), ServiceKey.fwmark(7)}


def test_host_journal_1_keeps_what_to_undo(tmp_path: Path) -> None:
    (tmp_path / FILE_NAME).write_text((SAMPLES / "host-journal-1" / FILE_NAME).read_text().replace("BOOT", boot_id()))
    assert Journal(tmp_path).recall("namespace", "sysctls") == {"net.ipv4.vs.conntrack": "0"}


def test_pushed_1_keeps_its_vips_with_their_checks() -> None:
    serial, state = read_push(SAMPLES / "pushed-1/pushed-deploy.json")
    (vip,) = state.vips
    assert (serial, str(vip.key), vip.settings.check.path) == (7, "tcp://11.0.0.1:80", "/health?token=sample")


def test_host_names_1_keeps_the_addresses_of_each_source() -> None:
    saved = read_addresses(SAMPLES / "host-names-1/host-names.json")
    assert saved == {"/etc/minuteman/vips.d": {"web1.example.org": ("10.0.0.5", "fd00::5")}}


def test_key_file_1_keeps_its_keys_in_order(tmp_path: Path) -> None:
    assert load_key_file(copy_of("key-file-1", tmp_path) / "cluster.key") == KEYS


def test_a_sealed_datagram_of_wire_protocol_1_is_opened_and_read() -> None:
    opened = Keyring(KEYS, cluster="sample").open(bytes.fromhex((SAMPLES / "wire-1/datagram.hex").read_text()))
    assert opened is not None
    unpacked = codec.unpack(opened.plain)
    assert (unpacked.sender, unpacked.messages) == (PEER, (Probe(7),))
