# The same on every host: two web servers behind the VIP "web", and a client that asks for it once a second.
services:
  server:
    image: busybox
    # It answers with its container's id. After the signal to stop it serves on, until all hosts have heard of that.
    command: sh -c "hostname > /tmp/index.html; trap 'sleep 3; exit' TERM; httpd -f -h /tmp & wait"
    scale: 2
    ports: ["80"] # at any free port of the host, where other hosts reach it
    labels: {minuteman.name: web}
    # docs/how-to/deploy-with-compose.md explains these two.
    healthcheck:
      test: wget -qO /dev/null http://127.0.0.1/
      interval: 10s
      start_period: 15s
    stop_grace_period: 30s

  client:
    image: busybox
    command: sh -c "trap exit TERM; while sleep 1; do wget -q -O - http://web; done"
    # The block that "minuteman init --docker" prints. It adds the host's own search domains to dns_search.
    dns: 172.17.0.1
    dns_search: docker.l4lb.minuteman.internal
    dns_opt: ["ndots:1"]
