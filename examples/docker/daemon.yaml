# The daemon as a container, once on each host. docs/how-to/run-in-a-container.md has the steps.
services:
  minuteman:
    image: minuteman # from `make image`
    container_name: minuteman
    network_mode: host # it programs the IPVS of the network that it is in
    cap_add:
      - NET_ADMIN
      - NET_BIND_SERVICE # to reset the clients of ports such as 80 and 443, and for DNS
      - LEASE # to ask the kernel whether another user's file of VIPs is still being written
      - NET_RAW # for floating addresses, and for iptables-legacy on a kernel without nftables
    volumes:
      - /etc/minuteman:/etc/minuteman # `init` and `join` write the configuration and the key here
      - /var/lib/minuteman:/var/lib/minuteman # who this node is, and which of the kernel's services are its own
      - /var/run/docker.sock:/var/run/docker.sock
    restart: unless-stopped
    stop_grace_period: 90s # with on_exit = "drain", the drain
