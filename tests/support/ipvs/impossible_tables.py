"""Desired tables that the kernel would refuse."""

from pyminuteman.ipvs import Destination, InvalidDestinationError, InvalidServiceError, Service, ServiceKey

WEB, SIX = Service.tcp("11.0.0.1", 80), Service.tcp("fd00::1", 80)
A, B = Destination("10.0.0.1", 80), Destination("10.0.0.2", 80)
IMPOSSIBLE = [
    ({WEB: [], Service.tcp("11.0.0.1", 80, scheduler="rr"): []}, InvalidServiceError, "tcp 11.0.0.1:80 is described twice"),
    ({ServiceKey.tcp("11.0.0.1", 80): []}, InvalidServiceError, "is not a Service"),
    ({WEB: [A, Destination("10.0.0.1", 80, 5)]}, InvalidDestinationError, "destination 10.0.0.1:80 is listed twice"),
    ({WEB: [A, B, A]}, InvalidDestinationError, "10.0.0.1:80 is listed twice"),
    ({WEB: ["10.0.0.1:80"]}, InvalidDestinationError, "expected a collection of Destination, not"),
    ({WEB: None}, InvalidDestinationError, "expected a collection of Destination, not None"),
    ({WEB: A}, InvalidDestinationError, "expected a collection of Destination"),
    (
        {WEB: [A, Destination("fd00::5", 80)]},
        InvalidDestinationError,
        r"an IPv4 service can reach the IPv6 destination \[fd00::5\]:80 only by a tunnel",
    ),
    ({SIX: [A]}, InvalidDestinationError, "an IPv6 service can reach the IPv4 destination 10.0.0.1:80 only by a tunnel"),
]
