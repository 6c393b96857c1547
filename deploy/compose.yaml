# Three nodes on one machine. See docs/deployment.md for how to create the image, the two secrets and the cluster.
name: axon

x-node: &node
  image: axon:0.3.0
  read_only: true
  cap_drop: [ALL]
  security_opt: [no-new-privileges]
  restart: unless-stopped
  stop_grace_period: 30s
  secrets: [secret, token]
  environment:
    AXON_MEMBERS: axon1:9001,axon2:9001,axon3:9001
    AXON_PUBLIC_HOSTS: localhost,127.0.0.1
    AXON_SECRET_FILE: /run/secrets/secret
    AXON_TOKEN_FILE: /run/secrets/token

services:
  axon1:
    <<: *node
    command: [run, --name=axon1, --advertise=axon1]
    ports: ["127.0.0.1:9000:9000"]
    volumes: ["axon1:/var/lib/axon"]
  axon2:
    <<: *node
    command: [run, --name=axon2, --advertise=axon2]
    ports: ["127.0.0.1:9010:9000"]
    volumes: ["axon2:/var/lib/axon"]
  axon3:
    <<: *node
    command: [run, --name=axon3, --advertise=axon3]
    ports: ["127.0.0.1:9020:9000"]
    volumes: ["axon3:/var/lib/axon"]

volumes: { axon1: {}, axon2: {}, axon3: {} }

secrets:
  secret: { file: secret }
  token: { file: token }
