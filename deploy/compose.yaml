# A Raft cluster of three nodes on one machine. docs/deploy.md shows how to make its secret.
name: quorate

x-node: &node
  image: quorate:local
  pull_policy: never
  command: [serve, --data-dir, /var/lib/quorate/data]
  environment:
    QUORATE_SECRET: ${QUORATE_SECRET:?set it to the text of cluster/node/secret.key}
    # The settings of cluster/node/node.toml, with which the cluster heals itself.
    QUORATE_CLUSTER_REPLACE_SILENT: "true"
    QUORATE_NODE_REJOIN_IF_DAMAGED: "true"
  restart: unless-stopped
  # A node with replicated types waits up to a minute for its closing checkpoint.
  stop_grace_period: 90s

services:
  one:
    <<: *node
    build: { context: .., dockerfile: deploy/Containerfile }
    volumes: ["one:/var/lib/quorate"]
  two:
    <<: *node
    volumes: ["two:/var/lib/quorate"]
  three:
    <<: *node
    volumes: ["three:/var/lib/quorate"]

volumes:
  one:
  two:
  three:
