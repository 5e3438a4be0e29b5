# Forms whose meaning `docker-compose config` resolves.
x-defaults: &defaults
  restart: unless-stopped
  environment: &environment
    LEVEL: ${LEVEL:-info}
    EMPTY_OR_DEFAULT: ${EMPTY:-default}
    EMPTY_KEPT: ${EMPTY-default}
    ESCAPED: $$HOME $$(date) $${PATH}
    BARE: a-$TAG-b
    QUOTED: ${QUOTED}
    INHERITED:

services:
  web:
    <<: *defaults
    image: "web:${TAG}"
    command: serve --name "two words" 'it''s' a\ b
    ports:
      - 3000
      - "8000-8002:9000-9002"
      - 127.0.0.1:8443:443
      - 53:53/udp
      - {target: 80, published: 8080, protocol: tcp}
    volumes:
      - data:/data
      - /srv/media:/media:ro
      - {type: volume, source: cache, target: /cache, volume: {nocopy: true}}
    labels:
      - role=front=end
    depends_on: [worker]
    networks:
      front:
        aliases: [www]

  worker:
    extends: {file: base.yaml, service: base}
    environment:
      <<: *environment
      LEVEL: debug
    cap_add: [NET_ADMIN]
    healthcheck:
      interval: 1m30s

networks:
  front:

volumes:
  data:
  cache:
