"""Lets the servers behind a floating address see their clients, by leading their replies back through the holder.

1. The holder leaves the client's address in place, and sends the packets with a TTL of 255. A router cannot pass on such a
   packet (RFC 5082), so that tells them from those that the holder only forwards.
2. The server's host marks the connection with the number of the node whose MAC address has sent such a packet.
3. Its replies get that mark, and a routing table for each number leads them to that node.
4. A node does the first only for hosts that have answered a probe in the same way.

- ``plan`` says what the kernel should have. ``step`` writes its ``rules`` and ``routes``, and takes them back.
- ``probes`` asks the other hosts, and ``settings`` finds what this host lacks. ``published`` finds its containers.
"""
