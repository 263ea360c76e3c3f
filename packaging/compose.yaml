# A cluster with a server and two agents; see docs/containers.md.
#
#   docker compose up --detach
#   docker compose exec -T server isopod kubeconfig > kubeconfig
#
# The server writes a join token into the volume "join". The token expires after an hour, and pins the cluster's CA.

x-node: &node
  image: ${ISOPOD_IMAGE:-localhost/isopod:latest}
  privileged: true
  restart: unless-stopped

x-agent: &agent
  <<: *node
  command: [agent, "--server=https://server:6443", "--token=@/join/token"]
  depends_on: [server]

services:
  server:
    <<: *node
    hostname: server
    command: [server, --write-node-token=/join/token]
    ports: ["127.0.0.1:6443:6443"]
    volumes: ["server:/var/lib/isopod", "join:/join"]
  agent-1:
    <<: *agent
    hostname: agent-1
    volumes: ["agent-1:/var/lib/isopod", "join:/join:ro"]
  agent-2:
    <<: *agent
    hostname: agent-2
    volumes: ["agent-2:/var/lib/isopod", "join:/join:ro"]

volumes:
  server:
  agent-1:
  agent-2:
  join:
