# Three members, of which one may fail: docker compose -f cluster/container/compose.yaml up --build
# It needs the secret of the cluster: export RAFTKV_SECRET=$(cat cluster.secret)
name: raftkv

x-member: &member
  image: raftkv
  pull_policy: never
  restart: unless-stopped
  stop_grace_period: 30s
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-cluster: &cluster
  # With RAFTKV_INSECURE: "true" instead, whatever reaches a container can read and change all keys.
  RAFTKV_SECRET: ${RAFTKV_SECRET:?set it to the content of a file from raftkv secret create}
  RAFTKV_INITIAL_CLUSTER: n1=http://n1:2380,n2=http://n2:2380,n3=http://n3:2380
  # Keep one day of history, or less if the store is almost full.
  RAFTKV_AUTO_COMPACTION_RETENTION: "24"

services:
  n1:
    <<: *member
    # Only one service builds the image, because parallel builds of one tag can fail.
    build:
      context: ../..
      dockerfile: cluster/container/Dockerfile
    environment: {<<: *cluster, RAFTKV_NAME: n1}
    ports: ["127.0.0.1:2379:2379"]
    volumes: ["n1:/var/lib/raftkv"]
  n2:
    <<: *member
    environment: {<<: *cluster, RAFTKV_NAME: n2}
    ports: ["127.0.0.1:22379:2379"]
    volumes: ["n2:/var/lib/raftkv"]
  n3:
    <<: *member
    environment: {<<: *cluster, RAFTKV_NAME: n3}
    ports: ["127.0.0.1:32379:2379"]
    volumes: ["n3:/var/lib/raftkv"]

volumes:
  n1:
  n2:
  n3:
