"""The state of a source whose VIP has given labels or tags."""

from tests.support.sources import consul_instances as consul
from tests.support.sources import docker_containers as docker

LISTEN = "tcp://11.0.0.1:80"


def labelled(**labels):
    return docker.state_of(docker.container(labels=docker.VIP | {f"minuteman.{key}": text for key, text in labels.items()}))


def tagged(**tags):
    return consul.tagged(consul.instance(1, f"vip={LISTEN}", *(f"{key}={text}" for key, text in tags.items())))
