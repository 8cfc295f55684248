"""Requests over ``netlink``. ``nfnetlink`` has the messages of netfilter, and ``conntrack`` sends those.

A ``socket_filter`` lets the kernel choose what a socket receives.
"""
