"""Further kinds of check.

``exchanges`` send a message over TCP, UDP or DNS, and ``refusals`` remembers their ICMP errors.
``grpc`` asks gRPC's health service. ``wrapped`` adds notes to any check.
"""
