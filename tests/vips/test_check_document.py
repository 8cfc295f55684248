"""Health checks as people write them."""

import json

import pytest

from pyminuteman.parsing.fields import Invalid
from pyminuteman.vips.check_document import plain_check, read_check
from pyminuteman.vips.health_check import HealthCheck, InvalidHealthCheck
from pyminuteman.vips.model import Backend, InvalidVIPError, VIPSettings

HTTP, HTTPS = {"kind": "http"}, {"kind": "https"}


@pytest.mark.parametrize(
    ("written", "check", "shown"),
    [
        ("", HealthCheck(""), "none"),
        (" SYN ", HealthCheck("syn"), "syn"),
        ("https", HealthCheck("https"), "https:/"),
        ("http:/a?b=c", HealthCheck("http", path="/a?b=c"), "http:/a"),
        ("grpc", HealthCheck("grpc"), "grpc"),
        ("grpcs: shop.v1.Orders", HealthCheck("grpcs", service="shop.v1.Orders"), "grpcs:shop.v1.Orders"),
        ("dns: shop.test", HealthCheck("dns", name="shop.test"), "dns:shop.test"),
        ("exec:/bin/up", HealthCheck("exec", command=["/bin/up", "{address}", "{port}"]), "exec:/bin/up"),
        ({"kind": "exec", "command": "/bin/up 'a b'"}, HealthCheck("exec", command=["/bin/up", "a b"]), "exec:/bin/up"),
        (
            {"kind": "TCP", "port": "8008", "interval": "500ms", "timeout": 2, "rise": 1, "fall": 5, "send": "PING\r\n"},
            HealthCheck("tcp", port=8008, interval_seconds=0.5, timeout_seconds=2, rise=1, fall=5, send=b"PING\r\n"),
            "tcp at port 8008",
        ),
        ({"kind": "udp", "send_hex": "00 ff", "expect": ""}, HealthCheck("udp", send=b"\0\xff", expect=b""), "udp"),
        (
            HTTPS | {"method": "head", "statuses": [200, "301-302"], "headers": {"B": "2", "A": "1"}, "verify": False},
            HealthCheck("https", method="HEAD", statuses=[200, 301, 302], headers=[("A", "1"), ("B", "2")], verify=False),
            "https:/",
        ),
        (HTTP | {"statuses": 401, "host": "[fd00::1]:81"}, HealthCheck("http", statuses={401}, host="[fd00::1]:81"), "http:/"),
        (HTTP | {"fast_interval": "3s"}, HealthCheck("http", fast_interval_seconds=3), "http:/"),
        (HTTP | {"statuses": "2xx"}, HealthCheck("http"), "http:/"),
        ({"kind": "udp"}, HealthCheck("udp", send=bytearray()), "udp"),
    ],
)
def test_a_check_is_read_and_written_back(written, check, shown):
    read = read_check(written, ())
    assert {read} == {check} == {read_check(json.loads(json.dumps(plain_check(check))), ())}
    assert str(read) == shown


@pytest.mark.parametrize(
    ("written", "key", "words"),
    [
        (True, None, "is not a table or a string"),
        ("icmp", None, "is not a check: expected syn, tcp"),
        ("grpc://10.0.0.5:50051", None, "write grpc or grpc:SERVICE"),
        ({"kind": "grpc", "verify": False}, "verify", "it applies to https, grpcs"),
        ("tcp:80", None, "is not a check"),
        ("http:health", None, "path is not a slash"),
        ("http://10.0.0.5/health", None, "write http:/PATH"),
        ("{ kind = http }", None, "need quotes"),
        ("dns", None, "name is missing"),
        ({}, None, "kind is missing"),
        ({"kind": "exec"}, None, "command is missing"),
        ({"kind": "ping"}, "kind", "is none of syn, tcp"),
        (HTTP | {"paht": "/"}, "paht", "did you mean 'path'"),
        (HTTP | {"sni": "a.test"}, "sni", "it applies to https"),
        (HTTP | {"port": 0}, "port", "is not a port"),
        (HTTP | {"interval": "1ms"}, "interval", "from 0.05 to 3600"),
        (HTTP | {"fast_interval": 0}, "fast_interval", "from 0.05 to 3600"),
        (HTTP | {"timeout": "soon"}, "timeout", "'soon' is not a time"),
        (HTTP | {"statuses": "300-200"}, "statuses", "is not a status or a range"),
        (HTTP | {"statuses": [99]}, "statuses", "99 is not a status"),
        (HTTP | {"statuses": [200] * 501}, "statuses", "more than 500 items"),
        (HTTP | {"statuses": []}, "statuses", "is not a list of statuses"),
        (HTTP | {"headers": {"Host": "a"}}, "headers", "cannot be set"),
        (HTTP | {"headers": {"A": "1\r\nB: 2"}}, "headers", "printable ASCII"),
        (HTTP | {"method": "HEAD", "expect": "ok"}, "expect", "has no body"),
        (HTTPS | {"host": ".shop.test"}, "host", "is not a host name"),
        (HTTPS | {"ca_file": "ca.pem"}, "ca_file", "an absolute path"),
        (HTTPS | {"ca_file": "/ca.pem", "verify": False}, "ca_file", "no effect when verify is false"),
        ({"kind": "tcp", "send": "a", "send_hex": "61"}, "send_hex", "cannot be combined"),
        ({"kind": "tcp", "expect_hex": "6"}, "expect_hex", "pairs of hexadecimal digits"),
        ({"kind": "tcp", "send_hex": "00" * 1025}, "send_hex", "at most 1024 bytes"),
        ({"kind": "dns", "name": "a", "type": "any"}, "type", "one of A, NS"),
        ({"kind": "exec", "command": ["up"]}, "command", "an absolute path"),
        ({"kind": "exec", "command": {"/bin/up": "-q"}}, "command", "is not a list"),
        ({"kind": "exec", "command": "/bin/up 'a"}, "command", "cannot be split"),
    ],
)
def test_a_wrong_check_is_refused_at_its_key(written, key, words):
    with pytest.raises(Invalid) as caught:
        read_check(written, ("check",))
    assert caught.value.place == (("check", key) if key else ("check",))
    assert words in caught.value.reason


@pytest.mark.parametrize(
    "written",
    [
        "htp:/a?key=hush",
        "http:/a b?key=hush",
        'headers = { Key = "hush" }',
        ["http:/a?key=hush"],
        HTTP | {"path": ["/a?key=hush"]},
        HTTP | {"headers": "Key: hush"},
        HTTP | {"headers": {"Key": "hush\n"}},
        {"kind": "http:/a?key=hush"},
        {"kind": "tcp", "send": ["AUTH hush"]},
    ],
)
def test_an_error_does_not_quote_a_secret(written):
    with pytest.raises(Invalid) as caught:
        read_check(written, ())
    assert "hush" not in str(caught.value)


def test_secrets_can_be_masked():
    http, tcp = HealthCheck("http", path="/a?key=hush", headers={"Key": "hush"}, port=1), HealthCheck("tcp", send="hush")
    assert plain_check(http, secrets=False) == {"kind": "http", "port": 1, "path": "/a?***", "headers": {"Key": "***"}}
    assert plain_check(tcp, secrets=False) == {"kind": "tcp", "send": "***"}
    assert "hush" not in f"{http} {http!r} {tcp} {tcp!r}"


def test_the_library_refuses_wrong_values():
    with pytest.raises(InvalidHealthCheck, match="verify 'no' is not true or false"):
        HealthCheck("https", verify="no")
    with pytest.raises(InvalidVIPError, match="backup 'yes'"):
        Backend("10.0.0.5", 80, backup="yes")
    for settings, words in (
        ({"check": "tcp"}, "is not a HealthCheck"),
        ({"when_all_fail": "drop"}, '"keep" or "refuse"'),
        ({"slow_start_seconds": -1}, "for a slow start"),
        ({"slow_start_seconds": 1, "scheduler": "mh"}, "not with mh"),
    ):
        with pytest.raises(InvalidVIPError, match=words):
            VIPSettings(**settings)


@pytest.mark.parametrize(
    ("path", "stored"),
    [("/up?", "/up?***"), ("/mail:up?to=ann@home", "/mail:up?***"), ("/sip:ann@home", "/sip:ann@home"), ("//a:b", "//a:b")],
)
def test_a_path_is_masked_as_in_stored_claims(path, stored):
    assert plain_check(HealthCheck("http", path=path), secrets=False) == {"kind": "http", "path": stored}


def test_a_huge_command_is_refused_before_it_is_split():
    with pytest.raises(Invalid, match="more than 65,536 characters"):
        read_check({"kind": "exec", "command": "/bin/true '" + "x" * 65_536}, ())
