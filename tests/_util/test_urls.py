"""What stays visible of a URL."""

import pytest

from pyminuteman._util.urls import hide_secrets, logins_in, quotable
from pyminuteman.config.description import describe
from pyminuteman.config.document import read_config
from pyminuteman.config.load import all_remarks
from pyminuteman.parsing.fields import short
from pyminuteman.sources.tags import shown_value


@pytest.mark.parametrize(
    ("url", "shown"),
    [
        ("http://ann@example.org:p@ss@10.0.0.1/new@1.json?key=x", "http://***@10.0.0.1/new@1.json?***"),
        ("http://ann:p@10.0.0.1/ss@host/a.json", "http://***@host/a.json"),
        ("http://10.0.0.1:80/new@1.json", "http://10.0.0.1:80/new@1.json"),
        ("https://cdn.example.org/vips@2/a.json", "https://cdn.example.org/vips@2/a.json"),
        ("http://ann.lee:12/x@host/vips", "http://***@host/vips"),
        ("http://host/vips?owner=ann@home&key=x", "http://***?***"),
        ("http://a:b@one:80,http://a:b@two:80", "http://***@one:80,http://***@two:80"),
        ("http://ann:cut", "http://ann:***"),
        ("ann:pass@host", "***@host"),
        ("unix:/run/user@1/docker.sock", "unix:/run/user@1/docker.sock"),
    ],
)
def test_more_is_hidden_where_the_end_of_a_login_is_uncertain(url, shown):
    assert hide_secrets(url) == shown


def test_a_vips_name_is_no_login():
    assert quotable("tcp://web@docker:80") == "tcp://web@docker:80"
    assert quotable("token@etcd:2379", may_be_vip=False) == "***@etcd:2379"
    assert quotable("redis://ann:pass@host") == "redis://***@host"


@pytest.mark.parametrize(
    ("place", "shown"),
    [
        ("consul:ann:pass@host:8500?datacenter=east", "consul:***@host:8500?datacenter=east"),
        ("consul:http://host:8500?datacenter=a@b", "consul:http://***?***"),
        ("consul:http://host:8500?token-file=/run/a@b/token", "consul:http://host:8500?token-file=/run/a@b/token"),
        ("http://ann:p@ss@host/v?key=x#socket=/run/a@b/s", "http://***@host/v?***#socket=/run/a@b/s"),
        ("etcd:http://host:2379/v?user=a@b&password-file=/p", "etcd:http://host:2379/v?user=a@b&password-file=/p"),
        ("file:/etc/a:b@c", "file:/etc/a:b@c"),
    ],
)
def test_a_source_shows_its_kind_and_its_options(place, shown):
    config = read_config({"node": {"bind": "127.0.0.1"}, "source": [{"name": "web", "place": place}]})
    assert describe(config)["source"][0]["place"] == shown


def test_a_list_of_tables_is_not_quoted():
    assert short([{"headers": {"Key": "hush"}}]) == "[{...}]"


def test_a_tags_long_login_is_hidden_before_the_tag_is_cut():
    assert shown_value("check", f"http://{'hush' * 100}@host/up") == "http://***@host/up"


@pytest.mark.parametrize(
    "place", ["http://host:8080/vips@2.json", "http://host:8080/vips?name=web@docker:80", "etcd:http://host:2379/vips@blue/"]
)
def test_a_harmless_at_sign_is_neither_refused_nor_called_a_password(place):
    config = read_config({"node": {"bind": "127.0.0.1"}, "source": [{"name": "web", "place": place}]})
    assert "password" not in str(all_remarks(config))


def test_an_at_sign_in_an_argument_does_not_uncover_the_rest():
    assert shown_value("check", "exec:psql -p hu@sh") == "exec:..."


def test_options_without_a_place_have_no_login():
    assert logins_in("?context=admin@blue:6443") == []


def test_arguments_inside_a_programs_path_are_hidden():
    check = {"kind": "exec", "command": ["/bin/true -p hush"]}
    config = read_config({"node": {"bind": "127.0.0.1"}, "health": {"check": check}})
    assert describe(config)["health"]["check"]["command"] == ["/bin/true ..."]
