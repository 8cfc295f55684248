"""Lines of the kernel's list of connections."""

from pyminuteman.ipvs import Destination, Service

WEB = Service.tcp("11.0.0.1", 80)
STAYS, LEAVES = Destination("10.0.0.5", 8080), Destination("10.0.0.6", 8080)


def line(client_port: int, state: str = "ESTABLISHED", *, port: int = 80, destination: str = "0A000006") -> str:
    return f"TCP 0A000009 {client_port:04X} 0B000001 {port:04X} {destination} 1F90 {state} 100"
