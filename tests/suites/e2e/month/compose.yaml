name: shop
x-client: &client
  image: guestbook/nginx:1
  stop_grace_period: 1s
  environment: {PGHOST: db, PGUSER: postgres, PGPASSWORD: "${DB_PASSWORD}"}
services:
  db:
    image: guestbook/postgres:1
    restart: always
    environment: {POSTGRES_PASSWORD_FILE: /run/secrets/password}
    secrets: [password]
    healthcheck: {test: pg_isready -h 127.0.0.1, interval: 1s, retries: 120}
    volumes: ["db_data:/var/lib/postgresql/data"]
  web:
    <<: *client
    restart: always
    command: httpd -f -v -p 8080 -h /uploads
    depends_on: {db: {condition: service_healthy}}
    volumes: ["uploads:/uploads"]
    x-quorate: {domain: shop.home.arpa, port: 8080}
  report:
    <<: *client
    command: [sh, -ec, "psql -Atc 'select item from orders' >/uploads/report; cat /uploads/report"]
    volumes: ["uploads:/uploads"]
    x-quorate: {schedule: "* * * * * Europe/Berlin"}
secrets:
  password: {environment: DB_PASSWORD}
volumes:
  db_data:
  uploads:
