"""The schedule `hosts`: after a repair or a change, a host is like a freshly started one."""
