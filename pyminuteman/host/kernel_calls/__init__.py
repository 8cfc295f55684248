"""Requests over ``netlink``. ``nfnetlink`` has the messages of netfilter, and ``conntrack`` sends those."""
