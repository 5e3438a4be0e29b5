services:
  base:
    image: worker:${TAG}
    entrypoint: [/bin/worker, --queue]
    environment:
      - FROM_BASE=1
      - LEVEL=warn
    cap_add: [CHOWN]
    mem_limit: 512m
    stop_grace_period: 1m
    healthcheck:
      test: worker --check
      interval: 10s
