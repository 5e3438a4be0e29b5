name: notes
services:
  web:
    image: shop/hello:1
    restart: always
    init: true
    ports: ["18080:8080"]
    healthcheck: {test: [CMD, sh, -c, "true"], interval: 1s}
  # It has no port, so its Service gets the placeholder.
  store:
    image: shop/hello:1
    restart: always
    stop_grace_period: 1s
    entrypoint: [sh, -c, "echo store is up; sleep 3600"]
    volumes: ["notes-and-their-attachments:/data"]
volumes:
  notes-and-their-attachments:
