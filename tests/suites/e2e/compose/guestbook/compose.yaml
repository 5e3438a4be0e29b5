x-client: &client
  environment:
    PGHOST: database
    PGUSER: postgres
    PGPASSWORD: ${DB_PASSWORD:?}

services:
  web:
    image: guestbook/nginx:1
    volumes:
      - ./nginx.conf:/etc/nginx/nginx.conf:ro
    ports:
      - 8088:80
    networks: [front]
    depends_on: [app]
    labels:
      - traefik.http.routers.web.rule=Host(`guestbook.test`)
      - traefik.http.routers.web.tls=true
    deploy:
      placement:
        constraints: [node.hostname != n1]

  app:
    <<: *client
    build: app
    init: true
    expose: [8080]
    networks: [front, back]
    depends_on:
      migrate:
        condition: service_completed_successfully
    deploy:
      replicas: 3
      update_config:
        parallelism: 0

  migrate:
    <<: *client
    image: guestbook/postgres:1
    command: psql -c 'create table if not exists entries (name text)'
    networks: [back]
    depends_on:
      db:
        condition: service_healthy

  db:
    image: guestbook/postgres:1
    container_name: database
    environment:
      POSTGRES_PASSWORD_FILE: /run/secrets/password
    secrets: [password]
    volumes:
      - data:/var/lib/postgresql/data
    networks: [back]
    healthcheck:
      test: [CMD, pg_isready, -h, database]
    stop_signal: SIGINT
    deploy:
      placement:
        constraints: [node.hostname == n1]

networks:
  front:
  back:
    internal: true

volumes:
  data:

secrets:
  password:
    environment: DB_PASSWORD
